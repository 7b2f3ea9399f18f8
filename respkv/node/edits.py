"""Gives the cluster the lines of a member's configuration that were edited since its last start. Pure.

Rule 1: Edits become a part of the shared config before the node runs, each with a stamp of its own. So they need no
other node, and replace no change of another directive or user that this node has missed.
Rule 2: Unchanged lines never override the cluster. Without a last start, no line counts as changed.
Rule 3: An edit that is refused is not remembered, so the next start tries it again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from respkv.config import changes, shared_config
from respkv.config.directives import BY_NAME
from respkv.config.last_start import PASSWORD, LastStart
from respkv.config.settings import Settings
from respkv.config.shared_config import SharedConfig
from respkv.engine.users import DEFAULT, Users, read_user
from respkv.errors import ClientError, OverloadedError
from respkv.placement.ring import Ring

NAMED_MAX: Final = 10
"""How many users a line of the log names."""
FACTOR: Final = "replication-factor"
_DEFAULT: Final = DEFAULT.decode()
EDITED: Final = "the configuration was edited"


class Edits:
    """The edits of one start. `config` is the result, `remembered` is for the next start, and `events` for the log."""

    def __init__(
        self,
        config: SharedConfig,
        *,
        ring: Ring,
        settings: Settings,
        given: Mapping[str, str],
        users: Mapping[str, bytes],
        remembered: LastStart,
        stamp: int,
    ) -> None:
        """`given` and `users` are what the configuration says now, and `remembered` is made of them."""
        self.config = config
        self.remembered = remembered
        self.events: list[tuple[str, str]] = []
        self._ring = ring
        self._settings = settings
        self._given = given
        self._users = users
        self._stamp = stamp

    def apply(self, last: LastStart | None) -> None:
        """Apply what has changed since the last start, and say where other lines differ from the cluster."""
        directives = last.directives_edited_in(self.remembered) if last else []
        if last:
            self._apply_directives([name for name in directives if name not in {FACTOR, PASSWORD}], last)
        if last and not self._settings.restore_users:
            self._apply_users(last.users_edited_in(self.remembered), last)
        if PASSWORD in directives:
            self._apply_password()
        self._report_factor(is_edited=FACTOR in directives)
        self._report_unchanged(directives, has_last_start=last is not None)

    # --- Directives.

    def _apply_directives(self, names: list[str], last: LastStart) -> None:
        before = shared_config.shared_settings(self.config)
        wanted = {name: self._given.get(name, self._settings.show(name)) for name in names}
        for name in names:
            if name not in self._given and before[name] != last.directives[name]:
                # Tidying up a line that was not in force must not weaken a quorum.
                del wanted[name]
                self._say(f"{name} stays {before[name] or 'unset'}, because the line that is gone was not in force")
        refusals = self._set_possible(wanted)
        after = shared_config.shared_settings(self.config)
        for name, text in (wanted | {name: after[name] for name in after if after[name] != before[name]}).items():
            new, old = text or "unset", before[name] or "unset"
            if name in refusals:
                _keep(name, former=last.directives, present=self.remembered.directives)
                self._say(f"{name} stays {old}, and cannot be {new}: {refusals[name]}", level="warning")
            elif new == old:
                self._say(f"{name} is {new}, as it was in the cluster")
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
        trial.update(shared_config.shared_settings(self.config))
        pairs = [(name.encode(), text.encode()) for name, text in wanted.items()]
        try:
            staged = changes.stage(trial, pairs, members=len(ring.members))
            self.config = shared_config.edited(self.config, staged.cluster, stamp=self._stamp)
        except changes.WrongValueError as error:
            return error.reason
        except ClientError as error:
            return str(error)
        return ""

    def _report_factor(self, *, is_edited: bool) -> None:
        held, text = (
            shared_config.shared_settings(self.config)[FACTOR],
            self._given.get(FACTOR, BY_NAME[FACTOR].default),
        )
        if held != text and (is_edited or FACTOR in self._given):
            advice = f"Changing it moves data, so that takes a command: CONFIG SET {FACTOR} {text}"
            self.events.append(("warning", f"{FACTOR} is {held}, not {text} as the file says. {advice}"))

    # --- Users.

    def _apply_users(self, names: list[str], last: LastStart) -> None:
        before = shared_config.users_in(self.config)
        is_default_gone = _DEFAULT in names and _DEFAULT not in self._users
        if is_default_gone and not last.had_user(_DEFAULT, before.get(_DEFAULT, b"")):
            # Tidying up a line that was not in force must not open the cluster.
            names = [name for name in names if name != _DEFAULT]
            self._say("user default stays as it is, because the line that is gone was not in force")
        if refusal := self._set_users({name: self._users.get(name, b"") for name in names}):
            for name in names:
                _keep(name, former=last.users, present=self.remembered.users)
            self._say(f"the users {_some(names)} stay as they are: {refusal}", level="warning")
            return
        for name in names:
            if name in self._users:
                is_new = self._users[name] != before.get(name)
                self._say(f"user {name} {'now has' if is_new else 'already had'} these rules in the whole cluster")
            elif name == _DEFAULT:
                self._say("user default may now do everything, and only requirepass protects it", level="warning")
            else:
                self._say(f"user {name} is deleted from the whole cluster")

    def _apply_password(self) -> None:
        """If the cluster has passwords for the default user, the `requirepass` of a node alone has no effect."""
        password, rules = self._given.get(PASSWORD), shared_config.users_in(self.config).get(_DEFAULT)
        if not rules or not (user := read_user(DEFAULT, rules)).needs_password:
            self._say(f"{PASSWORD} has changed on this node")
        elif not password or (_DEFAULT in self._users and read_user(DEFAULT, self._users[_DEFAULT]).needs_password):
            self._say(f"{PASSWORD} has no effect, because user default has passwords of its own", level="warning")
        else:
            user = user.with_rules([b"resetpass", b">" + password.encode("utf-8", "surrogateescape")])
            if refusal := self._set_users({_DEFAULT: user.rules()}):
                self.remembered.directives.pop(PASSWORD)
                self._say(f"user default keeps its passwords: {refusal}", level="warning")
            else:
                self._say(f"{PASSWORD} is now the password of user default in the whole cluster")

    def _set_users(self, changed: Mapping[str, bytes]) -> str:
        """Replace or delete users. Return why that is impossible, or an empty string."""
        try:
            if changed:
                stamp = max(self._stamp, shared_config.newest_stamp(self.config) + 1)
                self.config = shared_config.with_users(self.config, changed, stamp)
        except OverloadedError as error:
            return str(error)
        return ""

    # --- The log.

    def _report_unchanged(self, edited: list[str], *, has_last_start: bool) -> None:
        why = "has not changed since the last start" if has_last_start else "counts once edited"
        for name, held in shared_config.shared_settings(self.config).items():
            if (text := self._given.get(name, held)) != held and name not in {*edited, FACTOR}:
                said = f"{name} is {held or 'unset'} in the cluster, not {text or 'unset'} as the file says"
                self.events.append(("notice", f"{said}: that line {why}"))
        configured, in_force = Users(), Users()
        configured.use(self._users, requirepass=self._settings.requirepass)
        in_force.use(shared_config.users_in(self.config), requirepass=self._settings.requirepass)
        if names := [name for name in self._users if configured.get(name.encode()) != in_force.get(name.encode())]:
            said = f"the users {_some(names)} keep the rules that they have in the cluster, which differ from the file"
            self.events.append(("notice", f"{said}: a line takes effect only at the first start after it was edited"))

    def _say(self, text: str, *, level: str = "notice") -> None:
        self.events.append((level, f"{EDITED}: {text}"))


def _keep(name: str, *, former: Mapping[str, str], present: dict[str, str]) -> None:
    """Remember a line as it was before its edit."""
    present.pop(name, None)
    if name in former:
        present[name] = former[name]


def _some(names: list[str]) -> str:
    more = len(names) - NAMED_MAX
    return ", ".join(names[:NAMED_MAX]) + (f" and {more} more" if more > 0 else "")
