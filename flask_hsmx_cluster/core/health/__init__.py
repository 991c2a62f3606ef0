"""What a gateway reports about itself: status, alarms, proofs and events."""
