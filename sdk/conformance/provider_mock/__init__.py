"""The parts of mock_provider.py."""
