// scripts/testing/test-clients appends the recipe for MikroORM of docs/languages/node-databases.md.
