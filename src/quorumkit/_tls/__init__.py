"""The cluster's secret, certificates and TLS contexts."""
