/**
 * The router's search of a database, for tests of what it finds.
 *
 * @module
 */
import { systemClock } from "../../../base/mod.ts";
import type { Instance } from "../../../pg/instance/mod.ts";
import { DatabaseSearch } from "../../../server/router/search/database_search.ts";
import { LIMIT_MS, type TestInstance } from "../pg/instance/instance_kit.ts";

/**
 * Creates a search whose queries have the tests' usual timeout. With its own timeout of two seconds, the result would
 * depend on the machine's load: searching the hostile database's functions takes about 0.3 s of CPU time.
 */
export function createDatabaseSearch({ instance }: TestInstance): DatabaseSearch {
  const open: Instance["open"] = async (options) => {
    const settings = { ...options.settings, statement_timeout: `${LIMIT_MS}` };
    const connection = await instance.open({ ...options, settings, timeoutMs: LIMIT_MS });
    return { ...connection, run: (text, params) => connection.run(text, params, LIMIT_MS) };
  };
  // The search uses no other part of an instance.
  return new DatabaseSearch(() => ({ open }) as Instance, systemClock());
}
