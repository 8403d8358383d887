apiVersion: v2
name: concordat
description: One department's node of a Concordat data-sharing ledger
type: application
# The scripts in files/ import the node's modules, so a chart works with the image of its version.
version: 0.6.0-dev.0
appVersion: 0.6.0.dev0
kubeVersion: ">=1.29.0-0" # ReadWriteOncePod is stable from this version on
