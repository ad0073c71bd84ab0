"""The provider benchmark. run.sh starts it."""
