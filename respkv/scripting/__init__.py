"""Runs Lua scripts and functions as redis-server does.

Pure: it knows neither keys nor nodes, and commands are run by its caller.

`interpreter`  compiles and runs scripts, and bounds their memory and time
`shebang`      the first line of scripts and libraries, such as `#!lua name=mylib`
`bytecode`     keeps line numbers for error messages

The other files are in Lua and are loaded in this order. They share the table `respkv`, which scripts cannot reach.

`errors`  errors with the position of the script's line that raised them
`limits`  stops scripts, even those that catch errors
`read_only`  tables that scripts share and cannot change
`binary`  numbers as bytes
`bits`, `json`, `msgpack`, `struct`   the libraries `bit`, `cjson`, `cmsgpack` and `struct`
`json_encode`, `json_decode`   the work of `cjson`
`random`     `math.random` as in Redis
`guards`     safe versions of Lua functions that could damage the process
`replies`    turns replies of commands into Lua values, and Lua values into replies
`redis`      the functions of `redis`
`sandbox`    what scripts can reach, and how they run
`libraries`  loads the libraries of FUNCTION LOAD
"""

from __future__ import annotations
