"""How `/v1` shows what clients without a key may do in a bucket."""
