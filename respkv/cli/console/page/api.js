// Requests to `respkv console`, with its token.

// The token is in the address that the command prints. It is kept for this tab, and taken out of the address.
function takeToken() {
  if (location.hash.length < 2) return;
  sessionStorage.setItem("token", location.hash.slice(1));
  history.replaceState(null, "", location.pathname);
}
takeToken();
// After a restart of the console, somebody may open the new address in the old tab. The browser does not load the page again then.
addEventListener("hashchange", takeToken);

export async function ask(path, body) {
  const options = { headers: { "X-Console-Token": sessionStorage.getItem("token") ?? "" } };
  if (body !== undefined) Object.assign(options, { method: "POST", body: JSON.stringify(body) });
  let response;
  try {
    response = await fetch(path, options);
  } catch {
    throw new Error("The console has ended. Start it again with `respkv console`.");
  }
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}
