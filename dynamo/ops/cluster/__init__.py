"""The routes for members, health and changes of the ring."""
