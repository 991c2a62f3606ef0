"""What all pages share: the app's state, access control, rendering, forms and the menu."""
