"""Clients of one database in a `World`, and words for each command that they can send."""


def connect(world, database, index=0):
    client = world.connect(index)
    assert client("SELECT", database) == b"OK"
    return client


def messages(world, client):
    world.run(0.2)
    found = []
    client.begin("PING")
    while (message := client.receive()) not in (b"PONG", [b"pong", b""]):
        found.append(message)
    return found


def shortest(arguments):
    """Return the words of the arguments that are not optional."""
    words = []
    for argument in arguments:
        if "optional" not in argument.get("flags", ()):
            words += [argument["token"]] if "token" in argument else []
            inner = argument.get("arguments", [])
            if inner:
                words += shortest(inner[:1] if argument["type"] == "oneof" else inner)
            elif argument["type"] != "pure-token":
                words.append({"key": "k", "pattern": "*"}.get(argument["type"], "1"))
    return words
