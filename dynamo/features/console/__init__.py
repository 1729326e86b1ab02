"""The console: the web pages for people, which every node serves."""
