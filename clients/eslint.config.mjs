// The linter's settings for JavaScript. `scripts/lint-clients` runs it from the root of the repository.

import { createRequire } from "node:module";

// The linter's packages are installed outside the checkout.
const require = createRequire(`${process.env.ONCEWARD_SDK_JAVASCRIPT}/`);

/** Forbids these files of the client to import from these folders, so that its parts form no circle. */
const layer = (files, folders) => ({
  files: files.map((pattern) => `clients/js/src/${pattern}`),
  rules: { "no-restricted-imports": ["error", { patterns: [{ regex: `/(${folders})/`, message: "Imports lead from middleware and once to receipts, and from there to the core." }] }] },
});

export default [
  {
    ignores: [
      "target/",
      "docs/book/",
      "clients/js/commonjs/",
      // The files of release 2f53880 are not linted.
      "clients/js/{index,testing}.js",
      "crates/web/assets/{console,live,portal,*.min}.js",
      "tests/report/src/page.js",
      "tests/sdk/{browser,client,console,portal,webhooks}.mjs",
    ],
  },
  require("@eslint/js").configs.recommended,
  { languageOptions: { globals: require("globals").nodeBuiltin }, rules: { eqeqeq: "error", "prefer-const": "error" } },
  layer(["**"], "middleware|once|receipts"),
  layer(["receipts/**", "middleware/**", "once/**"], "middleware|once"),
];
