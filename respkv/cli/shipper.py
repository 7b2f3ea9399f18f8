"""A running node of 0.6.0 starts this module by name, also after its installation was upgraded. Remove it in 0.8.0."""

from __future__ import annotations

from respkv.server.children import shipper


def main() -> None:
    shipper.main(may_ask_node=False)
