//! Automatic certificates for Ingresses and Gateways, from an ACME certificate authority (RFC 8555).
