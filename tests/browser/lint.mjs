// Lints JavaScript files with ESLint's recommended rules: tests/browser/run.sh lint FILE...

import js from "@eslint/js";
import { ESLint } from "eslint";
import globals from "globals";

const languageOptions = { globals: { ...globals.node, ...globals.browser } };
const eslint = new ESLint({ overrideConfigFile: true, overrideConfig: [js.configs.recommended, { languageOptions }] });
const results = await eslint.lintFiles(process.argv.slice(2));
process.stdout.write(await (await eslint.loadFormatter("stylish")).format(results));
process.exitCode = results.some(({ messages }) => messages.length > 0) ? 1 : 0;
