"""Publishing and calling REST and SOAP services, including writes."""
