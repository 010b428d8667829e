import { EXECUTE_FUNCTIONS } from "./functions_execute.ts";
import { V1_0_FUNCTIONS } from "./functions_v1_0.ts";
import { V1_1_FUNCTIONS } from "./functions_v1_1.ts";
import type { SqlFunction } from "./types.ts";

/**
 * Every function of the extension: the script, the wrappers in `public`, the bridge's checks and the
 * reference in `docs/sql.md` are made from these rows.
 */
export const SQL_FUNCTIONS: readonly SqlFunction[] = [
  ...V1_0_FUNCTIONS,
  ...V1_1_FUNCTIONS,
  ...EXECUTE_FUNCTIONS,
];
