"""The simulated disk of a node: real SQLite on a simulated block device.

``Device`` belongs to the machine. It holds the files and knows which sectors a power cut could
lose. ``SimulatedDisk`` implements ``ports.Disk`` for a single process, with workers that need no
threads. When the process dies, ``SimulatedDisk.crash`` returns the device for the next one::

    device = Device(random)
    disk = SimulatedDisk(device, event_queue, clock, "disk of node 1")   # a process starts
    device = disk.crash(power_cut=True)                             # and dies
"""
