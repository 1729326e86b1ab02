"""The workers of feeds, which send changes to webhooks and to other stores."""
