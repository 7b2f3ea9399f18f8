"""All errors that respkv raises.

A `ClientError` becomes a RESP error that begins with its `code`. The connection stays open, except after a
`ProtocolError`.
Other errors never reach a client.
"""

from __future__ import annotations

import enum
from typing import Final, Self

NO_PIECES: Final = "bitmaps are plain strings in this key"
"""The reply to RESPKV PIECE, at which a restore sends the whole string."""


class Outcome(enum.Enum):
    """What an error says about the effect of its command. Only this class has the words for that.

    Between nodes an error is only bytes, so peers and clients depend on the exact words: never change or drop any.
    Several members mean the same. A new error takes `NOTHING_DONE` or `MAY_TAKE_EFFECT`.
    """

    NOTHING_DONE = "{}; nothing was done", "nothing was done"
    NOTHING_CHANGED = "{}; nothing was changed", "nothing was changed"
    LEADER_DID_NOTHING = "{}, and did nothing", "did nothing"
    PRIMARY_DID_NOTHING = "{}; the key's primary did nothing", "did nothing"
    MAY_TAKE_EFFECT = "{}; it may still take effect", "still take effect"
    COMMAND_MAY_TAKE_EFFECT = "{}; the command may still take effect", "still take effect"
    LATER_WRITE_MAY_TAKE_EFFECT = "{}; this one may still take effect", "still take effect"
    MAY_HAVE_TAKEN_EFFECT = "{}; the command may have taken effect", "taken effect"
    ALL_OR_NONE = "{}; all of it or none of it takes effect", "takes effect"
    IN_PART = "a part of the command may have taken effect, and the rest has failed: {}", "taken effect"
    COMMAND_CARRIED_OUT = "the command was carried out, but {}", "was carried out, but"
    TRANSACTION_CARRIED_OUT = "the transaction was carried out, but {}", "was carried out, but"

    def __init__(self, template: str, phrase: str) -> None:
        self.template = template
        """The text of an error, with `{}` in place of its cause."""
        self.words = template.format("")
        """What is added to the cause."""
        self.phrase = phrase
        """The part of the words that marks an error as one of respkv, and not one that a script has made up."""


NO_EFFECT: Final = (
    Outcome.NOTHING_DONE,
    Outcome.NOTHING_CHANGED,
    Outcome.LEADER_DID_NOTHING,
    Outcome.PRIMARY_DID_NOTHING,
)
"""The outcomes which promise that the command had no effect, so that it is safe to retry."""


class RespkvError(Exception):
    """The base of all errors."""


class ClientError(RespkvError):
    """A command is refused. The text is that of Redis where Redis has one."""

    code = "ERR"
    text = ""
    outcome: Outcome | None = None
    """None if the text says nothing about the effect of the command. The code may still do so."""

    def __init__(self, text: str = "", *, code: str = "", outcome: Outcome | None = None, tail: str = "") -> None:
        """The words of `outcome` are added to `text`. `tail` follows them, for example with advice."""
        text = text or self.text
        if outcome is not None:
            self.outcome = outcome
            text = outcome.template.format(text)
        super().__init__(text + tail)
        if code:
            self.code = code

    @classmethod
    def quoting(cls, error: ClientError, *, prefix: str = "", code: str = "") -> Self:
        """Return a new error with the text and the outcome of another, and by default with its code."""
        quote = cls(prefix + str(error), code=code or error.code)
        quote.outcome = error.outcome
        return quote

    def reply(self) -> bytes:
        """Return the RESP error. Line breaks would split the reply, so they become blanks."""
        text = f"{self.code} {self}".replace("\r", " ").replace("\n", " ")
        return b"-%b\r\n" % text.encode("utf-8", "surrogateescape")


def as_text(word: bytes) -> str:
    """Return the word of a client for an error.

    `ClientError.reply` turns it into the same bytes again, even if they are not UTF-8.
    """
    return word.decode("utf-8", "surrogateescape")


def error_from(reply: bytes) -> ClientError:
    """Return the error of a reply, for example that of another node. Its outcome is read from its words."""
    code, _, text = as_text(reply[1:].rstrip(b"\r\n")).partition(" ")
    error = ClientError(text, code=code)
    error.outcome = next((outcome for outcome in Outcome if outcome.words in text), None)
    return error


class SyntaxProblemError(ClientError):
    """The options of a command are wrong or contradict each other."""

    text = "syntax error"


class ArgumentCountError(ClientError):
    """A command has too few or too many arguments."""

    def __init__(self, name: bytes) -> None:
        """`name` is the command as the client has written it."""
        super().__init__(f"wrong number of arguments for '{as_text(name.lower())}' command")


class WrongTypeError(ClientError):
    """The key holds a value of another type."""

    code = "WRONGTYPE"
    text = "Operation against a key holding the wrong kind of value"


class MalformedDumpError(ClientError):
    """RESTORE was given a value that has the right checksum, but contradicts itself or has an unknown type."""

    text = "Bad data format"


class NotAnIntegerError(ClientError):
    """An argument or a value is not a 64-bit integer."""

    text = "value is not an integer or out of range"


class NotAFloatError(ClientError):
    """An argument or a value is not a number."""

    text = "value is not a valid float"


class RefusalError(ClientError):
    """A command is right, but this node lacks the memory, the format or the means for it. It has changed nothing.

    No script or transaction can foresee that. So one that is refused midway is undone, unlike after other errors.
    """


class NoQuorumError(RefusalError):
    """Too few replicas are up. Nothing was done."""

    code = "NOQUORUM"


class ClusterDownError(ClientError):
    """This node cannot serve, but others may. Nothing was done."""

    code = "CLUSTERDOWN"
    text = "The cluster is down for this node, which reaches no other node"


class MovedError(ClientError):
    """Another node has a copy of the keys, and this one has none. Nothing was done."""

    code = "MOVED"

    def __init__(self, slot: int, *, host: str, port: int) -> None:
        """As in Redis, an IPv6 address has no brackets."""
        super().__init__(f"{slot} {host}:{port}")


class QuorumTimeoutError(ClientError):
    """Too few replicas answered in time. A write may still take effect."""

    code = "TIMEOUT"


class OverloadedError(RefusalError):
    """A limit was reached. Nothing was done."""

    code = "BUSY"


class OutOfMemoryError(RefusalError):
    """Indexes, and the parts of large collections that cannot leave memory, fill all that `maxmemory` allows."""

    code = "OOM"
    text = "command not allowed when used memory > 'maxmemory'."


NAME_IS_ALIAS: Final = "Index name conflicts with an existing alias"
"""The error of FT.CREATE, which restores and imports look for."""
INDEXES_TAKE = "Search indexes take"
"""In an `OutOfMemoryError` for which they are to blame."""


class ClockSkewError(ClientError):
    """This node's clock differs too much from those of its peers to stamp writes."""

    code = "CLOCKSKEW"


class ConsistencyChangedError(OverloadedError):
    """A command has met a change of `dbN-consistency` or `cluster-enabled`."""

    def __init__(self) -> None:
        reason = "the consistency of this database is being changed (dbN-consistency or cluster-enabled)"
        super().__init__(reason, outcome=Outcome.NOTHING_DONE)


class TransactionAbortedError(ClientError):
    """EXEC fails, because a command could not be queued or EXEC itself was wrong."""

    code = "EXECABORT"

    def __init__(self, reason: str = " previous errors.") -> None:
        super().__init__(f"Transaction discarded because of{reason}")


ONE_REDIS: Final = (
    ". If the program was written for one Redis, end its URL with /1 (redis://HOST:PORT/1). If it cannot choose a "
    "database, send CONFIG SET cluster-enabled no while database 0 is empty (that cannot be undone)."
)
"""The remedies behind an error that a script gets because database 0 is distributed."""


class CrossSlotError(ClientError):
    """A script uses keys of several partitions, which may have different leaders."""

    code = "CROSSSLOT"
    text = (
        "Keys in request don't hash to the same slot. Give the keys of a script the same {hash tag}, such as "
        "{user1}:name and {user1}:cart, or use a database from 1 on, where a script can use any keys" + ONE_REDIS
    )


class BusyScriptError(ClientError):
    """A script or a function that takes long uses the key, or too many of them are running."""

    code = "BUSY"

    def __init__(self, *, is_function: bool) -> None:
        command = "FUNCTION" if is_function else "SCRIPT"
        super().__init__(f"Redis is busy running a script. You can only call {command} KILL or SHUTDOWN NOSAVE.")


class NotBusyError(ClientError):
    """There is no script to kill. Only those that take long can be killed."""

    code = "NOTBUSY"
    text = "No scripts in execution right now."


class NoScriptError(ClientError):
    """No live node knows the script."""

    code = "NOSCRIPT"
    text = "No matching script. Please use EVAL."


class ProtocolError(ClientError):
    """A client sent bytes that are not a RESP request. Its connection is closed after the reply."""


class NotReadyError(RespkvError):
    """A command needs further keys, or its script, or another turn, before it can run. It has changed nothing yet."""

    def __init__(self, *, keys: list[bytes] | None = None, script: bytes = b"") -> None:
        """`script` is the SHA1 of the text."""
        super().__init__()
        self.keys = keys or []
        self.script = script


class ScriptEndedError(RespkvError):
    """The script has to end, for the reason in the text. Unlike a ClientError, the script cannot catch this."""


class ScriptRefusedError(ScriptEndedError):
    """A command is refused in the middle of a script or of its transaction."""

    def __init__(self, refusal: RefusalError) -> None:
        """An error whose code does not say that nothing was done says so in its text."""
        super().__init__()
        if refusal.code == "ERR" and refusal.outcome is not Outcome.NOTHING_DONE:
            self.refusal = RefusalError(str(refusal).removesuffix("."), outcome=Outcome.NOTHING_DONE)
        else:
            self.refusal = RefusalError.quoting(refusal)


class NoMajorityError(RespkvError):
    """A round of a linearizable database has failed."""

    def __init__(self, *, was_stored: bool, follower: str = "", is_late: bool = False) -> None:
        super().__init__("no majority")
        self.is_late = is_late
        """Whether answers are missing, while no replica has refused."""
        self.was_stored = was_stored
        """Whether any replica may have the request. If so, a proposal may still be decided."""
        self.follower = follower
        """A replica that sees another node as the leader, if there was one."""


class PeerProtocolError(RespkvError):
    """A node sent a malformed message. Its link is closed."""


class RpcFailedError(Exception):
    """A node has answered an RPC with an error, or not in time."""

    def __init__(self, text: str, *, answer: bytes | None = None) -> None:
        """`answer` is the error as the node has sent it, if it has."""
        super().__init__(text)
        self.answer = answer


class StorageError(RespkvError):
    """The disk failed. The node stops without a retry."""


class DamageError(StorageError):
    """Durable data is missing or has a wrong checksum."""


class ConfigurationError(RespkvError):
    """The configuration is wrong, so the node does not start."""


class RefusedError(RespkvError):
    """A command of the command line, or a backup or an import, cannot go on. The text tells the user why."""


WRITE_REFUSALS: Final = ("NOQUORUM", "CLUSTERDOWN", "BUSY", "OOM", "CLOCKSKEW", "TOOMANYSIBLINGS")
"""The codes with which the state of the cluster refuses a correct write. INFO and the metrics count each."""
