"""What all commands of ``flask cluster`` share."""
