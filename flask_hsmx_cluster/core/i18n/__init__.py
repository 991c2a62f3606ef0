"""Texts for people: sentences that can be translated later, their catalogues, and formats."""
