"""Object lock: versions that nobody may delete before a date, or while a legal hold is on."""
