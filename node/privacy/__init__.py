"""What a person can see and decide about her data: access logs, consent and retention.

This part must not know the pages and routes that show these features, such as My data. It works
with the ledger and the gateway's vault, and never queries a department's data sources.

Start with `node.privacy.access_logs.access_log`.

    oidc/          validates the ID token with which a person proves who she is
    usage_index/   builds and recounts the indexes that prove an access log complete
    access_logs/   tells a person, an auditor or a data protection officer who used her data
    consent/       collects, stores and looks up consents
    retention/     destroys what links receipts to people once it is due
"""
