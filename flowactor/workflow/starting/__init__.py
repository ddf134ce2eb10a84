"""The descriptions of starts that users write: options, queues and schedules."""
