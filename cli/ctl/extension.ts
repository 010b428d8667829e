import { resolve } from "node:path";
import { parsedValue, type ValueType } from "../../base/mod.ts";
import { resolveTrustedPath, ROOT_ONLY } from "../../server/os_user/mod.ts";
import {
  EXTENSION_RESPONSE,
  type ExtensionJson,
} from "../../server/schemas/mod.ts";
import {
  type CliCommand,
  type CommandGroup,
  defineCommand,
  defineGroup,
} from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { optionWithDefault, requiredArgument } from "../options.ts";
import { FILE_TYPE } from "../text_types.ts";
import { ctlCommand, printSuccess } from "./session.ts";

const DATABASE_TYPE: ValueType<string> = {
  placeholder: "DATABASE",
  allowed: "the name of a database",
  offer: "nothing",
  parse: (text) => parsedValue(text || null),
};

const ACTIONS: ReadonlyMap<string, string> = new Map([
  ["created", "was made"],
  ["current", "is there already"],
  ["newer", "is there, of a later version than this node's"],
  ["standby", "is made on the primary only; this node is a standby"],
]);

function describeInstall(answer: ExtensionJson): string {
  const { files } = answer;
  const where = files.directory;
  const { action } = answer;
  const put = files.kind === "not_writable"
    ? `The node may not put its files into ${where}; as root run there: pgraft ctl extension files ${where}`
    : `Its files are in ${where}`;
  const version = answer.version === null ? "" : ` ${answer.version}`;
  const form = answer.form === "plain" ? " as plain SQL" : "";
  return `The extension pgraft${version} ${
    ACTIONS.get(action) ?? action
  }${form} in the database ${answer.database}\n${put}`;
}

/** Its owner could replace a new file by a link, and root would change the mode of the link's target. */
async function refuseOthersDirectory(directory: string): Promise<void> {
  if (Deno.uid() !== 0) return;
  const way = await resolveTrustedPath(resolve(directory), ROOT_ONLY);
  if (way.kind !== "others") return;
  throw new CommandFailure(
    `The files can't be put into ${directory}: users other than root can change ${way.path}; ` +
      "run this as the directory's owner, or let only root write there",
    EXIT.failure,
  );
}

/** Commands about the extension. */
export const EXTENSION_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "ctl extension",
    summary: "The SQL functions of pgraft in a database",
    examples: [{
      line: "pgraft ctl extension install --database app",
      does: "Install the functions in the database app",
    }],
    options: {},
  }),
  ctlCommand({
    path: "ctl extension install",
    summary: "Install the extension's files, and create the extension",
    about: [
      "Ask the node of the primary. A standby puts only the files in place. Where the server's " +
      "extension directory can't be written, the functions are made as plain SQL.",
    ],
    examples: [
      {
        line: "pgraft ctl extension install",
        does: "Create the extension in the database postgres",
      },
      {
        line: "pgraft ctl extension install --database app",
        does: "Create the extension in the database app",
      },
    ],
    options: {
      database: optionWithDefault(DATABASE_TYPE, "postgres", {
        help: "The database to install into",
        fallback: "default postgres",
      }),
    },
    args: {},
    run: async ({ options }, session) => {
      const answer = await session.client.call(EXTENSION_RESPONSE, {
        method: "POST",
        path: "/v1/extension",
        body: { database: options.database },
        isIdempotent: false,
        isLocal: true,
      });
      await printSuccess(session, answer, describeInstall(answer));
      return EXIT.ok;
    },
  }),
  defineCommand({
    path: "ctl extension files",
    summary: "Put the extension's files where PostgreSQL looks for them",
    about: [
      "Run it as root on each machine with PostgreSQL: a node runs as the database's user, who may not write " +
      "there. Without them a node makes the functions as plain SQL. This command contacts no node.",
    ],
    examples: [{
      line: 'pgraft ctl extension files "$(pg_config --sharedir)/extension"',
      does: "Put them where the installed server looks",
    }],
    options: {},
    args: {
      directory: requiredArgument(
        FILE_TYPE,
        "Where the server's extensions are",
      ),
    },
    run: async ({ args: { directory } }, { io }) => {
      await refuseOthersDirectory(directory);
      // Imported lazily, so that other commands start faster.
      const { writeExtensionFiles } = await import(
        "../../server/postgres/mod.ts"
      );
      const done = await writeExtensionFiles(directory);
      if (done.kind === "not_writable") {
        throw new CommandFailure(
          `The files can't be put into ${directory}: ${done.why}`,
          EXIT.failure,
        );
      }
      await io.out(
        `The files of the extension in ${directory} are of version ${done.version}\n`,
      );
      return EXIT.ok;
    },
  }),
  defineCommand({
    path: "ctl extension sql",
    summary: "Print the functions as plain SQL, to be run by a superuser",
    examples: [{
      line: "pgraft ctl extension sql | psql -1 -d app",
      does: "Create the functions without contacting a node",
    }],
    options: {},
    args: {},
    run: async (_call, { io }) => {
      const { plainSql } = await import("../../server/postgres/mod.ts");
      await io.out(plainSql());
      return EXIT.ok;
    },
  }),
];
