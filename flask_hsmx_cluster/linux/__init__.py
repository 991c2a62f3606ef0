"""The program that builds gratuitous ARP and neighbour advertisements with scapy."""
