// The regions, the lag between them, and the buttons that cut and heal the link of `respkv up`.

import { bytes, confirmed, count, find, lag, make, setText } from "./dom.js";

const LAG_NOTE = "The replication lag is the age of the oldest write that the other region has not acknowledged.";
const CUT_EFFECT = "Each side continues by itself, and does not see the writes of the other one until you heal the link.";

function stateOf(region, link) {
  if (!region.up) return ["down", "down"];
  if (region.is_away || link?.cut_regions.includes(region.name)) return ["down", "cut off"];
  if (!region.copies) return ["joining", "no copy yet"];
  return region.up < region.nodes ? ["suspect", "partly up"] : ["up", "up"];
}

function showTable(regions, link) {
  const table = find("regions"), number = (tag, text, more = "") => make(tag, { class: `number ${more}` }, text);
  table.tHead.replaceChildren(make("tr", {}, make("th", {}, "Region"), make("th", {}, "State"),
    number("th", "Nodes up", "extra"), number("th", "Copies", "extra"), number("th", "Keys"), number("th", "Size", "extra"),
    ...regions.map(({ name }) => number("th", `Lag to ${name}`))));
  table.tBodies[0].replaceChildren(...regions.map((region) => {
    const [style, state] = stateOf(region, link);
    return make("tr", { class: style }, make("td", {}, region.name), make("td", {}, state),
      number("td", `${region.up} of ${region.nodes}`, "extra"), number("td", String(region.copies), "extra"),
      number("td", count(region.keys)), number("td", bytes(region.bytes), "extra"),
      ...regions.map(({ name }) => number("td", name === region.name ? "" : lag(region.lags_ms[name]))));
  }));
}

// `cutOnly` gets the regions that are to be cut off. Returns the function that shows the present state.
export function buildRegions(cutOnly) {
  const place = find("link-buttons");
  return (regions, link) => {
    find("regions-card").hidden = !regions.length;
    if (!regions.length) return;
    showTable(regions, link);
    setText(find("link-note"), link ? `${LAG_NOTE} A round trip takes ${link.round_trip_ms} ms.` : LAG_NOTE);
    // Two regions have one link.
    const isPair = regions.length === 2, names = link ? regions.slice(isPair ? 1 : 0).map(({ name }) => name) : [];
    if (place.children.length !== names.length) place.replaceChildren(...names.map(() => make("button")));
    names.forEach((name, index) => {
      const button = place.children[index], cut = link.cut_regions;
      const isCut = isPair ? cut.length > 0 : cut.includes(name);
      setText(button, isPair ? `${isCut ? "Heal" : "Cut"} the link` : isCut ? `Heal the link of ${name}` : `Cut ${name} off`);
      button.className = isCut ? "strong" : "";
      button.onclick = async () => {
        if (isCut) cutOnly(isPair ? [] : cut.filter((each) => each !== name));
        else if (await confirmed({ question: `Cut ${name} off from ${isPair ? regions[0].name : "all other regions"}?`, effect: CUT_EFFECT, answer: "Cut" })) {
          cutOnly([...cut, name]);
        }
      };
    });
  };
}
