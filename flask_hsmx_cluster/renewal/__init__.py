"""Rolling renewal of certificates, firmware and this extension."""
