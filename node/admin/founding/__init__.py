"""The founding ceremony over the network (docs/internals/decisions/0065).

    channel       the messages, and their transport on the future peer ports
    coordinator   collects the enrolments and signatures
    founder       what every founder does, including the coordinator

The channel and the coordinator are not trusted. Each founder checks its own entry in the genesis,
and the founders compare its fingerprint by telephone.
"""
