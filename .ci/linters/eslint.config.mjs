import js from "@eslint/js";
import globals from "globals";

// The dashboard runs in browsers, and the clients of the suites run in Node.js.
export default [js.configs.recommended, { languageOptions: { globals: { ...globals.browser, ...globals.node } } }];
