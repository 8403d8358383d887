"""The demo: five departments as five node processes, with real data sources, TLS and audits.

story      the scenes, in order: start here
cluster    starts and stops the node processes
datasets   the datasets that the departments publish
sources    generates the departments' data
upstream   one department's existing HTTP service
summary    prints the results
"""
