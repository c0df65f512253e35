"""Access control: tokens, the policies that they carry, and the decision for each request."""
