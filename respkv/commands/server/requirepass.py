"""What `CONFIG SET requirepass` does besides changing the directive, and what a node publishes of its protection."""

from __future__ import annotations

from respkv.cluster.published import PROTECTION
from respkv.config.last_start import LAST_START_FILE, PASSWORD
from respkv.config.settings import Settings
from respkv.coordinator.refusals import in_part
from respkv.engine.acl import follow_users
from respkv.engine.context import Context
from respkv.engine.users import DEFAULT
from respkv.errors import ClientError
from respkv.resp.writer import OK
from respkv.transport.steps import Steps


def follow_password(context: Context, password: str) -> Steps:
    """Keep a new password over a restart, and let it replace those that the default user has in the cluster.

    They take precedence over the directive, so the old password would stay valid. An edit of the file does the same.
    """
    users = context.users
    context.last_start.note_password(password)
    context.save_file(LAST_START_FILE, context.last_start.encode())
    if users.kept_password:
        users.kept_password = None
        follow_users(context)
        publish_protection(context)
    if not users.shares_password:
        return OK
    if not password:
        said = f"an empty {PASSWORD} has no effect, because user default has passwords of its own"
        context.turn.events.append(("warning", f"{said}. To remove them, use ACL SETUSER default nopass"))
        return OK
    rules = users.default.with_rules([b"resetpass", b">" + password.encode("utf-8", "surrogateescape")]).rules()
    if rules == users.default.rules():
        return OK
    try:
        return (yield from context.cluster.change_users({DEFAULT.decode(): rules}, cause="CONFIG SET"))
    except ClientError as error:
        return in_part(error.reply())


def protection_of(settings: Settings) -> list[str]:
    """Return the values that must not silently go back at a restart."""
    return [settings.show(name) for name in (PASSWORD, "cluster-secret", "cluster-secret-previous", "tls-cluster")]


def publish_protection(context: Context) -> None:
    """Call this after each change of the directives, of the users, or of the configuration file."""
    present = protection_of(context.settings)
    words = {
        "password": context.users.relies_on_password,
        "rewrite": context.facts.get("saved_protection", present) != present,
    }
    text = ",".join(word for word, is_true in words.items() if is_true)
    if text or context.membership.application_value(context.coordinator.me, PROTECTION):
        context.membership.publish(PROTECTION, text)
