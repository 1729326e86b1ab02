import js from "@eslint/js";
import {defineConfig} from "eslint/config";
import globals from "globals";

export default defineConfig(js.configs.recommended, {
  languageOptions: {globals: globals.browser},
  linterOptions: {reportUnusedDisableDirectives: "off"},
  rules: {
    eqeqeq: ["error", "always", {null: "ignore"}],
    "no-unused-vars": ["error", {ignoreRestSiblings: true}],
    "no-var": "error",
    "prefer-const": "error",
  },
});
