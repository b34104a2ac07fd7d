// scripts/testing/test-clients appends the adapter of docs/languages/node-databases.md.
