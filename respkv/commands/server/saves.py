"""Records what CONFIG REWRITE and ACL SAVE write, and ACL LOAD reads, so that no start takes it for an edit."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from respkv.config.conf_file import directives_in
from respkv.config.conf_lines import ACL_FILE, COMMAND_LINE, CONF_FILE, WATCHED, directive_lines, user_lines
from respkv.config.last_start import LAST_START_FILE
from respkv.engine.acl_file import earlier_readings
from respkv.engine.context import Context
from respkv.engine.users import User


def note_acl_file(context: Context, users: Iterable[User], *, text: str) -> None:
    lines = context.conf_lines
    lines.earlier_readings = earlier_readings(text, channels=context.settings.acl_pubsub_default.encode())
    written = user_lines({user.name.decode(): user.rules() for user in users})
    lines.sources[ACL_FILE] = sorted(written)
    _note(context, {**dict.fromkeys(user_lines(lines.users())), **written})


def note_rewritten_file(context: Context, *, before: str, after: str) -> None:
    """Take the texts of the configuration file. An option, or an included file, may hide one of its lines."""
    sources, old, new = context.conf_lines.sources, directives_in(before), directives_in(after)
    elsewhere = {line for source, lines in sources.items() if source != CONF_FILE for line in lines}
    names = [
        name
        for name in WATCHED
        if name in new
        and name not in sources.get(COMMAND_LINE, ())
        and (name not in elsewhere or new[name] != old.get(name))
    ]
    sources[CONF_FILE] = sorted({*sources.get(CONF_FILE, ()), *names})
    _note(context, directive_lines({name: context.settings.show(name) for name in names}))


def _note(context: Context, saved: Mapping[str, bytes | None]) -> None:
    lines = context.conf_lines
    lines.values = {line: value for line, value in {**lines.values, **saved}.items() if value is not None}
    context.last_start.note_save(lines, saved, context.cluster.config, context.turn.wall_ms)
    context.turn.save(LAST_START_FILE, context.last_start.encode())
    context.follow_files()
