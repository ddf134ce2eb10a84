"""``flowactor node --cores N``: one command that runs N members of the cluster.

The processes are ordinary members that name the same machine, so a group never has two of them as
voters. The first one has the data directory, the address, the dashboard and the metrics of the
command. Each further one has a subdirectory and the next port, and joins through the first.

- ``supervisor``: the program that replaces the command, and starts and restarts the processes.
- ``process``: how the command becomes that program, and how a process follows it.

The subdirectories are the only record of N. If N is lowered, the surplus processes start once more,
leave the cluster, and delete their directories.
"""
