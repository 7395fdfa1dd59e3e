import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["broker/console/assets/*.js"], languageOptions: { globals: globals.browser } },
  { files: ["jepsen-tests/**"], languageOptions: { globals: globals.node } },
  // The browser tests contain functions that run in the page.
  { files: ["jepsen-tests/operations/console/**"], languageOptions: { globals: globals.browser } },
];
