"""Each command has a decision about the rule `db=`. A new command that may reach a database fails these tests."""

from __future__ import annotations

import re
from pathlib import Path

import respkv.commands
from respkv.engine.database_rules import refused_database
from respkv.engine.table import all_entries

WITHOUT_KEYS = {
    "are about the connection": """
        ASKING AUTH DISCARD ECHO HELLO MULTI PING QUIT READONLY READWRITE REPLCONF RESET UNWATCH WAIT WAITAOF
        CLIENT|* RESPKV|LAST RESPKV|QUORUM RESPKV|REDIRECT""",
    "check what they run or name": "EXEC SELECT PUBLISH SPUBLISH SUBSCRIBE SSUBSCRIBE",
    "leave out other databases": "MONITOR PSUBSCRIBE PUBSUB|* SLOWLOG|* RESPKV|HOT RESPKV|LARGE RESPKV|STATUS",
    "need all databases in their handler": "SYNC RESPKV|MOMENT SHUTDOWN",
    "are about what all databases share": "ACL|* FUNCTION|* SCRIPT|* PUNSUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE",
    "name no key and return no value": """
        BGREWRITEAOF INFO LASTSAVE PSYNC ROLE TIME COMMAND|* CONFIG|* LATENCY|* MODULE|* SENTINEL|*
        MEMORY|DOCTOR MEMORY|MALLOC-STATS MEMORY|PURGE MEMORY|STATS
        RESPKV|CANCEL RESPKV|CLAIM-ARCHIVE RESPKV|FORGET RESPKV|FORMAT RESPKV|FOUND RESPKV|HINTS RESPKV|JOIN
        RESPKV|LATENCY RESPKV|LEAVE RESPKV|REBALANCE RESPKV|REBUILD RESPKV|RECOVER RESPKV|REPAIR RESPKV|RESET
        RESPKV|RING RESPKV|WEIGHT RESPKV|DISCONNECT
        CLUSTER|ADDSLOTS CLUSTER|ADDSLOTSRANGE CLUSTER|BUMPEPOCH CLUSTER|COUNT-FAILURE-REPORTS CLUSTER|DELSLOTS
        CLUSTER|DELSLOTSRANGE CLUSTER|FAILOVER CLUSTER|FLUSHSLOTS CLUSTER|FORGET CLUSTER|INFO CLUSTER|KEYSLOT
        CLUSTER|LINKS CLUSTER|MEET CLUSTER|MIGRATION CLUSTER|MYID CLUSTER|MYSHARDID CLUSTER|NODES CLUSTER|REPLICAS
        CLUSTER|REPLICATE CLUSTER|RESET CLUSTER|SAVECONFIG CLUSTER|SET-CONFIG-EPOCH CLUSTER|SETSLOT CLUSTER|SHARDS
        CLUSTER|SLAVES CLUSTER|SLOTS""",
}
"""The commands that a user may send without the right to the selected database, by the reason."""
NAMING_OTHERS = {
    "cluster/databases.py": "counts and leaders",
    "cluster/masters.py": "leaders",
    "cluster/outlook.py": "replicas and quorums",
    "cluster/top_keys.py": "each node leaves out the keys that the user may not read",
    "connection/basic.py": "SELECT declares its database, and each command after RESET is checked",
    "keys/scan.py": "FLUSHALL declares that it uses all",
    "keys/rename.py": "MOVE and COPY declare their databases",
    "server/acl.py": "ACL LOG leaves out the keys of other databases",
    "server/info_keyspace.py": "counts",
    "server/latency.py": "SLOWLOG leaves out other databases",
    "server/memory.py": "counts",
    "server/moments.py": "it needs all databases",
    "server/snapshots.py": "SHUTDOWN SAVE needs all databases",
    "transactions.py": "EXEC only looks at which databases its commands use, and each of them was checked when queued",
}
"""The files of commands that can name a database other than the selected one, and why that is allowed."""


def test_each_command_needs_the_selected_database_or_has_a_reason_not_to() -> None:
    decided = {name for names in WITHOUT_KEYS.values() for name in names.split()}
    undecided = [
        entry.name
        for entry in all_entries()
        if not (entry.subcommands or entry.name.endswith("|HELP"))
        and refused_database(frozenset({1}), entry, [b"1"] * 9, 0) is None
        and decided.isdisjoint({entry.name, entry.name.partition("|")[0] + "|*"})
    ]
    assert undecided == [], "declare uses_selected or uses_all, or add the command to WITHOUT_KEYS"


def test_each_argument_that_is_a_database_is_declared() -> None:
    found = [entry for entry in all_entries() if re.search(r"(db|database|index\d?):integer", entry.syntax.lower())]
    undeclared = {
        entry.name for entry in found if entry.names_databases is None and entry.group not in {"list", "json"}
    }
    assert undeclared == set(), "declare names_databases"
    assert {"COPY", "MOVE", "SELECT", "SWAPDB"} <= {entry.name for entry in found}


def test_each_file_that_can_name_another_database_has_a_reason() -> None:
    root = Path(respkv.commands.__file__).parent
    naming = re.compile(r"\b(prefix_for|linearizable_prefix|parse_database)\(|range\(DATABASES")
    found = {path.relative_to(root).as_posix() for path in root.rglob("*.py") if naming.search(path.read_text())}
    assert found - NAMING_OTHERS.keys() == set(), "check the rights of the user there, and add it to NAMING_OTHERS"
