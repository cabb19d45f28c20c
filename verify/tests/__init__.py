"""Tests of the runner. They need neither Cargo nor root."""
