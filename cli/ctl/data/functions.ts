/**
 * `ctl sql functions`: installs pgraft's SQL functions in a database, as an extension or as plain SQL.
 *
 * @module
 */
import { resolve } from "node:path";
import { resolveTrustedPath, ROOT_ONLY } from "../../../server/platform/os/root_files.ts";
import type { ExtensionJson } from "../../../server/sql/schemas.ts";
import { type CliCommand, defineCommand } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { optionWithDefault, requiredArgument } from "../../framework/options.ts";
import { FILE_TYPE, valueType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";

const DATABASE_TYPE = valueType("DATABASE", "the name of a database", (text) => text || null);

const ACTION_DESCRIPTIONS: ReadonlyMap<string, string> = new Map([
  ["created", "was created"],
  ["current", "already exists"],
  ["newer", "already exists (newer than this node's version)"],
  ["standby", "was not created (this node is a standby; use the primary)"],
]);

function describeInstall(response: ExtensionJson): string {
  const { files, action } = response;
  const where = files.directory;
  const filesLine = files.kind === "not_writable"
    ? `Could not write the extension files to ${where}; ` +
      `run as root on that node: pgraft ctl sql functions files ${where}`
    : `The extension files are in ${where}`;

  const words = ["The extension pgraft"];
  if (response.version !== null) words.push(response.version);
  words.push(ACTION_DESCRIPTIONS.get(action) ?? action);
  if (response.installed_as === "plain") words.push("as plain SQL");
  return `${words.join(" ")} in the database ${response.database}\n${filesLine}`;
}

/**
 * Keeps root from writing into a directory that other users can change. Its owner could replace a new file with a
 * symlink, and root would then chmod the link's target.
 */
async function refuseUntrustedDirectory(directory: string): Promise<void> {
  if (Deno.uid() !== 0) return;
  const resolved = await resolveTrustedPath(resolve(directory), ROOT_ONLY);
  if (resolved.kind !== "untrusted") return;
  throw commandFailure(
    `Could not write the extension files to ${directory}: users other than root can change ${resolved.path}; ` +
      "run this as the directory's owner, or make it writable by root only",
  );
}

export const FUNCTIONS_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl sql functions",
    summary: "Install pgraft's SQL functions in a database",
    examples: { "pgraft ctl sql functions install --database app": "Install the functions in the database app" },
  },
  ctlCommand({
    path: "ctl sql functions install",
    summary: "Install the extension's files, and create the extension",
    about: [
      "Run this command against the primary. On a standby, only the files are installed. If PostgreSQL's " +
      "extension directory is not writable, the functions are created as plain SQL.",
    ],
    examples: {
      "pgraft ctl sql functions install": "Create the extension in the database postgres",
      "pgraft ctl sql functions install --database app": "Create the extension in the database app",
    },
    options: { database: optionWithDefault(DATABASE_TYPE, "postgres", "The database to install into") },
    run: async ({ options }, session) => {
      const response = await session.client.call("POST /v1/functions", { body: { database: options.database } });
      await session.printSuccess(response, describeInstall(response));
    },
  }),
  defineCommand({
    path: "ctl sql functions files",
    summary: "Write the extension's files to PostgreSQL's extension directory",
    about: [
      "Run this command as root on each database node, because the node's OS user cannot write to that " +
      "directory. Without the files, the functions are created as plain SQL. This command does not contact the " +
      "cluster.",
    ],
    examples: {
      'pgraft ctl sql functions files "$(pg_config --sharedir)/extension"':
        "Install the files for the local PostgreSQL",
    },
    args: { directory: requiredArgument(FILE_TYPE, "PostgreSQL's extension directory") },
    run: async ({ args }, { io }) => {
      const { directory } = args;
      await refuseUntrustedDirectory(directory);
      // Imported lazily, so that other commands start faster.
      const { writeExtensionFiles } = await import("../../../server/sql/extension_files.ts");
      const result = await writeExtensionFiles(directory);
      if (result.kind === "not_writable") {
        throw commandFailure(`Could not write the extension files to ${directory}: ${result.reason}`);
      }
      await io.out(`The extension files in ${directory} are at version ${result.version}\n`);
    },
  }),
  defineCommand({
    path: "ctl sql functions sql",
    summary: "Print the functions as plain SQL, to be run by a superuser",
    examples: { "pgraft ctl sql functions sql | psql -1 -d app": "Create the functions without contacting a node" },
    run: async (_call, { io }) => {
      const { plainSql } = await import("../../../pg/sql/script.ts");
      await io.out(plainSql());
    },
  }),
];
