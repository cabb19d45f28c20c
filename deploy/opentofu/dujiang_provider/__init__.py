"""The OpenTofu provider for Dujiang (ADR 0117)."""
