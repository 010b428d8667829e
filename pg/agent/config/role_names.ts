/**
 * Caches the database's role names on disk. pg_ident.conf must list them to let an operator repair a primary that
 * cannot open (R22), and by then the agent may be unable to query them.
 *
 * @module
 */
import { type Context, SHORT_QUERY } from "../core/context.ts";

const ROLES_FILE = "roles.json";

/** The role names, with a fallback for a server that cannot be queried. */
export class RoleNameCache {
  /** The names that were saved last, as JSON for comparison. */
  #savedJson = "[]";

  constructor(private readonly ctx: Context) {}

  /** Queries the names, and saves them if they have changed. A failure to save is only logged. */
  async refresh(): Promise<void> {
    const { pg, machine, warn } = this.ctx;
    const roles = await pg.logins.listForIdent(SHORT_QUERY);
    const json = JSON.stringify(roles);
    if (json === this.#savedJson) return;

    await machine.save(ROLES_FILE, roles).catch(warn);
    this.#savedJson = json;
  }

  /** Returns the current names, or else the cached ones. */
  async list(): Promise<readonly string[]> {
    const { pg, machine, debug } = this.ctx;
    try {
      return await pg.logins.listForIdent(SHORT_QUERY);
    } catch (error) {
      // Whatever keeps the primary from opening may also fail this query, so any error falls back to the cache.
      debug(error);
      const cached = await machine.load<string[]>(ROLES_FILE);
      return cached ?? [];
    }
  }
}
