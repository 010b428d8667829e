/**
 * The SQL that an adoption runs in an existing database. The server is stopped, so each query starts single-user mode,
 * whose only output is text in the form `column = "value"`.
 *
 * @module
 */
import { nullIf, quoteLiteral } from "../../base/mod.ts";
import type { ConfigFiles } from "./config/files.ts";
import { fixedSettings } from "./config/settings.ts";
import type { DataDir } from "./host/data_dir.ts";
import { InstanceError } from "./host/errors.ts";
import { groupStatements } from "./server/member_roles.ts";
import { runSingleUserMode, singleUserOutput } from "./single_user.ts";

/** The limit on databases to check; each needs its own start. */
const MAX_CHECKED_DATABASES = 20;

// Single-user mode ends a statement at a newline, so these must not contain one.
const LIST_DATABASES =
  "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate ORDER BY oid";
const IS_PUBLIC_WRITABLE = "SELECT pg_catalog.has_schema_privilege('public', oid, 'CREATE') AS open " +
  "FROM pg_catalog.pg_namespace WHERE nspname = 'public'";

/** A stopped database that is being adopted, that is, brought under pgraft's management. */
export class AdoptedDatabase {
  constructor(private readonly data: DataDir, private readonly files: ConfigFiles) {}

  /** Throws unless the agent will be able to log in as the configured superuser. */
  async requireSuperuser(): Promise<void> {
    const { path } = this.data;
    const { superuser } = this.data.options;
    if (!await this.#hasRole(`rolname = ${quoteLiteral(superuser)} and rolsuper and rolcanlogin`)) {
      throw new InstanceError(
        "bad_setting",
        `The database in "${path}" has no superuser "${superuser}" with LOGIN. Set superuser in ` +
          "[postgresql] to an existing superuser",
      );
    }
  }

  /** Creates or resets the group of the members' replication roles. */
  async setUpMemberGroup(): Promise<void> {
    const { replicationUser } = this.data.options;
    const hasGroup = await this.#hasRole(`rolname = ${quoteLiteral(replicationUser)}`);
    await this.#runSingleUser([...groupStatements(replicationUser, { exists: hasGroup }), "CHECKPOINT"]);
  }

  /**
   * Warns of databases where any role may create objects in `public`, the default for those created by PostgreSQL 14 or
   * older. With the default `search_path` a superuser may then run any user's code.
   */
  async warnOfWritablePublic(): Promise<void> {
    const listed = await this.#runSingleUser([LIST_DATABASES]);
    for (const [, name] of listed.matchAll(/datname = "(.*)"\t/g).take(MAX_CHECKED_DATABASES)) {
      // This is only a warning, so a database that cannot be opened is skipped.
      const output = await this.#runSingleUser([IS_PUBLIC_WRITABLE], name).catch(nullIf(InstanceError));
      if (!output?.includes('open = "t"')) continue;
      this.data.options.log("warning", "public_schema_writable", "All roles can create objects in schema public", {
        database: name,
        hint: "Run REVOKE CREATE ON SCHEMA public FROM PUBLIC.",
      });
    }
  }

  /** Whether exactly one role matches. `condition` is raw SQL, so the caller must quote its values. */
  async #hasRole(condition: string): Promise<boolean> {
    const output = await this.#runSingleUser([
      `SELECT pg_catalog.count(*) AS found FROM pg_catalog.pg_roles WHERE ${condition}`,
    ]);
    return output.includes('found = "1"');
  }

  /** Returns what single-user mode prints: the rows, each column with its name. */
  async #runSingleUser(statements: readonly string[], database?: string): Promise<string> {
    const { path, options } = this.data;
    // Use pgraft's wal_level: a standby cannot replay WAL written with "minimal".
    const settings = fixedSettings(await this.files.parameters.withStandbyLimits());
    return singleUserOutput(
      await runSingleUserMode(options.binaries, path, statements, settings, database),
      `Preparing the database in "${path}"`,
      "Fix the cause; pgraft will retry",
    );
  }
}
