"""Applies to the whole cluster the lines of a node's configuration that were edited since its last start. Pure.

Rule 1: Edits become a part of the shared config before the node runs, so they need no other node.
Rule 2: An edit loses against every change of its line that this node has missed (see `config.origins`). It never
undoes a change of another line.
Rule 3: Unchanged lines never override the cluster. If no earlier start is recorded, no line counts as edited.
Rule 4: Lines that vanish together, as with a missing file, do not count as edited (see `config.last_start`). Removing
a line never lets the default user in without a password.
Rule 5: An edit that is refused is not recorded, so the next start tries it again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from respkv.config import changes, origins, shared_config
from respkv.config.directives import BY_NAME
from respkv.config.last_start import CHANNELS, PASSWORD, LastStart, copy_line
from respkv.config.origins import USER, Traced
from respkv.config.settings import Settings
from respkv.engine.users import DEFAULT, KeptPassword, Users, read_user
from respkv.errors import ClientError, OverloadedError
from respkv.placement.ring import Ring

NAMED_MAX: Final = 10
"""How many users or directives a line of the log names."""
FACTOR: Final = "replication-factor"
_DEFAULT: Final = DEFAULT.decode()
EDITED: Final = "the configuration was edited"
_OUTDATED: Final = "because the line is outdated: the cluster had that value from another node, and has replaced it"
_DEFAULTS: Final = Settings()


class Edits:
    """The edits of one start. `traced` is the result, `remembered` is for the next start, and `events` for the log."""

    def __init__(
        self,
        saved: Traced,
        *,
        ring: Ring,
        settings: Settings,
        given: Mapping[str, str],
        users: Mapping[str, bytes],
        remembered: LastStart,
        wall_ms: int,
    ) -> None:
        """`given` and `users` are what the configuration says now, and `remembered` is the record of both."""
        self.traced = origins.restarted(saved, node=remembered.node, wall_ms=wall_ms)
        self.remembered = remembered
        self.events: list[tuple[str, str]] = []
        self.kept_password: KeptPassword | None = None
        """The `requirepass` that stays in force although its line is gone."""
        self._config = saved.config
        self._ring = ring
        self._settings = settings
        self._given = given
        self._users = users
        self._wall_ms = wall_ms

    def restore_users(self) -> None:
        """Replace all users by those of the configuration. Raises ConfigurationError."""
        before, self._config = self.traced, shared_config.with_other_users(self._config, self._users)
        self._note_origins("restore-users")
        self.events += origins.events(before, self.traced, me=self.remembered.node, peer="")

    def apply(self, last: LastStart | None) -> None:
        """Apply what has changed since the last start, and say where other lines differ from the cluster."""
        directives = self._apply_since(last) if last else []
        self._note_origins(origins.BY_EDIT)
        self._report_factor(is_edited=FACTOR in directives)
        self._report_unchanged(directives, has_last_start=last is not None)

    def _apply_since(self, last: LastStart) -> list[str]:
        """Return the directives whose lines differ from those of the last start."""
        now = self.remembered
        if not self._settings.restore_users:
            self._keep_password(last)
        now.follow(last, keeps_password=self.kept_password is not None)
        self._report_missing()
        directives = last.directives_edited_in(now)
        # If a file is missing, the lines that it overrode look edited at the first start without it. They are not.
        edited = [name for name in directives if last.is_missing(name) or not now.is_missing(name)]
        self._apply_directives([name for name in edited if name not in {FACTOR, PASSWORD}], last)
        if not self._settings.restore_users:
            self._apply_users(last.users_edited_in(now), last)
        if PASSWORD in edited:
            self._apply_password(last)
        return directives

    def _note_origins(self, cause: str) -> None:
        node = self.remembered.node
        self.traced = origins.changed(self.traced, self._config, node=node, cause=cause, wall_ms=self._wall_ms)

    def _is_outdated(self, line: str, value: bytes, last: LastStart) -> bool:
        """Return whether the cluster has taken this value from another node's file, and has replaced it since."""
        return origins.was_edited_to(self.traced, line, value, since_ms=last.edited_ms, besides=last.node)

    # --- Directives.

    def _apply_directives(self, names: list[str], last: LastStart) -> None:
        before = shared_config.shared_settings(self._config)
        wanted = {name: self._given.get(name, self._settings.show(name)) for name in names}
        for name in names:
            old, was_in_force = before[name] or "unset", before[name] == last.directives.get(name, _DEFAULTS.show(name))
            if name not in self._given and not was_in_force:
                # Tidying up a line that was not in force must not weaken a quorum.
                del wanted[name]
                self._say(f"{name} stays {old}, because the line that is gone was not in force")
            elif wanted[name] == before[name]:
                # A new stamp could beat a change that this node has missed.
                del wanted[name]
                self._say(f"{name} is {old}, as it was in the cluster")
            elif not was_in_force and self._is_outdated(name, wanted[name].encode("utf-8", "surrogateescape"), last):
                del wanted[name]
                self._say(f"{name} stays {old}, {_OUTDATED}. To go back, use CONFIG SET", level="warning")
        refusals = self._set_possible(wanted)
        after = shared_config.shared_settings(self._config)
        for name, text in (wanted | {name: after[name] for name in after if after[name] != before[name]}).items():
            new, old = text or "unset", before[name] or "unset"
            if name in refusals:
                copy_line(name, source=last.directives, target=self.remembered.directives)
                self._say(f"{name} stays {old}, and cannot be {new}: {refusals[name]}", level="warning")
            else:
                self._say(f"{name} is now {new} in the whole cluster (was {old})")

    def _set_possible(self, wanted: Mapping[str, str]) -> dict[str, str]:
        """Set directives together, or else as many as possible one by one. Return why each other one was refused."""
        if not wanted or not self._set(wanted):
            return {}
        left = list(wanted)
        while True:
            # One edit may make another one possible.
            refusals = {name: reason for name in left if (reason := self._set({name: wanted[name]}))}
            if len(refusals) == len(left):
                return refusals
            left = list(refusals)

    def _set(self, wanted: Mapping[str, str]) -> str:
        """Do what CONFIG SET does. Return why that is impossible, or an empty string."""
        ring, trial = self._ring, self._settings.copy()
        if lacking := shared_config.features_lacking(wanted, ring.format):
            _, feature = lacking[0]
            return (
                f"{feature.needs('it')}, and the cluster uses format {ring.format}. "
                f"Upgrade all nodes, send RESPKV FORMAT {feature.format}, and start this node again"
            )
        trial.update(shared_config.shared_settings(self._config))
        pairs = [(name.encode(), text.encode()) for name, text in wanted.items()]
        try:
            staged = changes.stage(trial, pairs, members=len(ring.members))
            self._config = shared_config.edited(self._config, staged.cluster)
        except changes.WrongValueError as error:
            return error.reason
        except ClientError as error:
            return str(error)
        return ""

    def _report_factor(self, *, is_edited: bool) -> None:
        held, text = (
            shared_config.shared_settings(self._config)[FACTOR],
            self._given.get(FACTOR, BY_NAME[FACTOR].default),
        )
        if held != text and (is_edited or FACTOR in self._given):
            advice = f"Changing it moves data, so that takes a command: CONFIG SET {FACTOR} {text}"
            self.events.append(("warning", f"{FACTOR} is {held}, not {text} as the file says. {advice}"))

    # --- Users.

    def _apply_users(self, names: list[str], last: LastStart) -> None:
        before = shared_config.users_in(self._config)
        wanted: dict[str, bytes] = {}
        for name in names:
            rules, held = self._users.get(name, b""), before.get(name, b"")
            if rules == held:
                # A new stamp could beat a change that this node has missed.
                self._say(
                    f"user {name} {'already had these rules in' if rules else 'was already deleted from'} the cluster"
                )
            elif name == _DEFAULT and not rules:
                advice = "To let anybody in, write `user default on nopass ~* &* +@all`"
                self._say(f"user default keeps its rules, although its line is gone. {advice}", level="warning")
            elif not last.had_user(name, held) and self._is_outdated(USER + name, rules, last):
                self._say(f"user {name} stays as it is, {_OUTDATED}. To go back, use ACL SETUSER", level="warning")
            else:
                wanted[name] = rules
        if refusal := self._set_users(wanted):
            for name in wanted:
                copy_line(name, source=last.users, target=self.remembered.users)
            self._say(f"the users {_some(list(wanted))} stay as they are: {refusal}", level="warning")
            return
        for name, rules in wanted.items():
            self._say(f"user {name} {'now has these rules in' if rules else 'is deleted from'} the whole cluster")

    def _keep_password(self, last: LastStart) -> None:
        if digest := last.kept_password(self.remembered):
            self.kept_password = KeptPassword(salt=last.node.encode(), hashed=digest.encode())
            said = f"{PASSWORD} is missing from the configuration, so this node keeps its former password"
            self.events.append(("warning", f'{said}. To do without one, write `{PASSWORD} ""`'))

    def _apply_password(self, last: LastStart) -> None:
        """Apply an edited `requirepass`.

        If the cluster has passwords for the default user, they take precedence over the directive. So they are
        replaced, unless the configuration gives that user passwords too.
        """
        password, rules = self._given.get(PASSWORD), shared_config.users_in(self._config).get(_DEFAULT)
        if not rules or not (user := read_user(DEFAULT, rules)).needs_password:
            self._say(f"{PASSWORD} has changed on this node")
        elif not password or (_DEFAULT in self._users and read_user(DEFAULT, self._users[_DEFAULT]).needs_password):
            self._say(f"{PASSWORD} has no effect, because user default has passwords of its own", level="warning")
        else:
            user = user.with_rules([b"resetpass", b">" + password.encode("utf-8", "surrogateescape")])
            if user.rules() == rules:
                self._say(f"{PASSWORD} already was the password of user default in the cluster")
            elif self._is_outdated(USER + _DEFAULT, user.rules(), last):
                self._say(
                    f"user default keeps its passwords, {_OUTDATED}. To go back, use ACL SETUSER", level="warning"
                )
            elif refusal := self._set_users({_DEFAULT: user.rules()}):
                copy_line(PASSWORD, source=last.directives, target=self.remembered.directives)
                self._say(f"user default keeps its passwords: {refusal}", level="warning")
            else:
                self._say(f"{PASSWORD} is now the password of user default in the whole cluster")

    def _set_users(self, changed: Mapping[str, bytes]) -> str:
        """Replace or delete users. Return why that is impossible, or an empty string."""
        try:
            if changed:
                self._config = shared_config.with_edited_users(self._config, changed)
        except OverloadedError as error:
            return str(error)
        return ""

    # --- The log.

    def _report_missing(self) -> None:
        """Warn of lines that have vanished together, if the cluster still has their users or values."""
        users, directives = shared_config.users_in(self._config), shared_config.shared_settings(self._config)
        differing = {USER + name for name in users}
        differing |= {name for name, text in directives.items() if text != self._settings.show(name)}
        for source, lines in self.remembered.missing.items():
            if names := [line for line in lines if line in differing]:
                said = f"{source} is empty, is not given, or has lost all lines of a kind. That is no edit"
                advice = "To change them, use ACL DELUSER, ACL SETUSER or CONFIG SET"
                self.events.append(("warning", f"{said}, so the cluster keeps {_some(names)}. {advice}"))
            if CHANNELS in lines:
                said = (
                    f"{CHANNELS} is missing with {source}, so no user's line counts as edited until it is given again"
                )
                self.events.append(("warning", said))

    def _report_unchanged(self, edited: list[str], *, has_last_start: bool) -> None:
        why = "has not changed since the last start" if has_last_start else "counts once edited"
        for name, held in shared_config.shared_settings(self._config).items():
            if (text := self._given.get(name, held)) != held and name not in {*edited, FACTOR}:
                said = f"{name} is {held or 'unset'} in the cluster, not {text or 'unset'} as the file says"
                self.events.append(("notice", f"{said}: that line {why}"))
        configured, in_force = Users(), Users()
        configured.use(self._users, requirepass=self._settings.requirepass)
        in_force.use(shared_config.users_in(self._config), requirepass=self._settings.requirepass)
        if names := [name for name in self._users if configured.get(name.encode()) != in_force.get(name.encode())]:
            said = f"the users {_some(names)} keep the rules that they have in the cluster, which differ from the file"
            self.events.append(("notice", f"{said}: a line takes effect only at the first start after it was edited"))

    def _say(self, text: str, *, level: str = "notice") -> None:
        self.events.append((level, f"{EDITED}: {text}"))


def _some(names: list[str]) -> str:
    more = len(names) - NAMED_MAX
    return ", ".join(names[:NAMED_MAX]) + (f" and {more} more" if more > 0 else "")
