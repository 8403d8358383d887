"""The auditor's, the client's and the browser's verifiers agree on every proof."""
