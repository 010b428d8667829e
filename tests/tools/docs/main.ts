/**
 * `deno task docs NAME` regenerates a part of the documentation. A test fails while one is out of date.
 *
 * @module
 */
import { runNamedProgram } from "../programs.ts";

await runNamedProgram("docs", import.meta.url, {
  api: ["the routes in docs/reference/api.md, with responses from a local cluster", "./api_reference/main.ts"],
  ctl: ["the commands in docs/reference/ctl.md", "./ctl_reference.ts"],
  monitoring: ["the alert rules, the dashboard and docs/monitoring.md", "./monitoring/generate.ts"],
  rights: ["who may call which route, in docs/security.md", "./api_rights.ts"],
  sql: ["the functions in docs/sql.md", "./sql_reference.ts"],
});
