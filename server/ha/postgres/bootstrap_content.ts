/**
 * Reads the files that the configuration names for a new database: passwords and the initial SQL.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { BootstrapContent } from "../../../pg/instance/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readPasswordFile } from "../../platform/config/secret_file.ts";

/** The size limit of the bootstrap SQL. Larger content belongs in a restore. */
const MAX_SQL_BYTES = 16 * 1024 * 1024;

/**
 * Reads the initial content of a new database, including passwords. It is read only at bootstrap, so the files may be
 * deleted later.
 *
 * @throws {Error} When one of the files can't be used, with the setting that names it.
 */
export async function readBootstrapContent(postgresql: NodeConfig["postgresql"]): Promise<BootstrapContent> {
  const { firstUser, firstSqlFile } = postgresql;
  return {
    locale: postgresql.initdbLocale,
    initdbOptions: postgresql.initdbOptions,
    superuserPassword: await readPassword("superuser_password_file", postgresql.superuserPasswordFile),
    user: firstUser === null ? null : {
      name: firstUser,
      password: await readPassword("first_user_password_file", postgresql.firstUserPasswordFile),
    },
    database: postgresql.firstDatabase,
    sql: firstSqlFile === null ? null : { path: firstSqlFile, text: await readSql(firstSqlFile) },
    program: postgresql.firstProgram,
  };
}

/** Reads an optional password file. An error names the setting `key`. */
async function readPassword(key: string, path: string | null): Promise<string | null> {
  if (path === null) return null;
  try {
    return await readPasswordFile(path);
  } catch (error) {
    throw new Error(`${messageOf(error)} (${key} in [postgresql]); fix this so that the database can be created`, {
      cause: error,
    });
  }
}

async function readSql(path: string): Promise<string> {
  const hint = "fix the file or remove first_sql_file from [postgresql] so that the database can be created";
  try {
    const { size } = await Deno.stat(path);
    if (size > MAX_SQL_BYTES) throw new Error(`the file is larger than ${MAX_SQL_BYTES / 1024 / 1024} MB`);
    return await Deno.readTextFile(path);
  } catch (error) {
    throw new Error(`${path} cannot be read: ${messageOf(error)}; ${hint}`, { cause: error });
  }
}
