import { join, resolve } from "node:path";
import { nullIfMissing } from "../../../base/mod.ts";
import { resolveTrustedPath, ROOT_ONLY } from "../../../server/platform/os/root_files.ts";
import type { ExtensionJson } from "../../../server/sql/schemas.ts";
import { type CliCommand, defineCommand, type Outcome } from "../../framework/command.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import { untilInterrupted } from "../../framework/interrupt.ts";
import {
  flagOption,
  optionalArgument,
  optionWithDefault,
  requiredArgument,
  restArguments,
  valueOption,
  type Values,
} from "../../framework/options.ts";
import { promptForPassword } from "../../framework/prompt.ts";
import { escapeLine } from "../../framework/text.ts";
import { FILE_TYPE, textType, valueType } from "../../framework/value_types.ts";
import { chooseMember, MEMBER_OPTIONS } from "../lookups.ts";
import { ctlCommand, type CtlSession } from "../session.ts";
import { waitTimeoutOption } from "../status.ts";
import type { SqlLogin, SqlSession } from "./sql_session.ts";

/** The options that say where and as whom to log in. */
const LOGIN_OPTIONS = {
  ...MEMBER_OPTIONS,
  dbname: valueOption(textType("NAME"), "The database; by default postgres", { short: "d", env: "PGDATABASE" }),
  username: valueOption(textType("USER"), "The user; by default the superuser", { short: "U", env: "PGUSER" }),
  password: flagOption("Ask for the password, instead of using PGPASSWORD or ~/.pgpass", { short: "W" }),
};

const OPTIONS = { ...LOGIN_OPTIONS, timeout: waitTimeoutOption(60) };
const ABOUT_LOGIN =
  "On the machine of any data member, root and the node's OS user are the superuser without a password. " +
  "Everybody else logs in like any client, by the pg_hba rules, PGSSLMODE and PGSSLROOTCERT.";

const SQL: CliCommand = ctlCommand({
  path: "ctl sql",
  heading: "Use the database",
  aliases: ["ctl psql"],
  summary: "Open psql on the primary or another member",
  about: [ABOUT_LOGIN],
  examples: {
    "pgraft ctl sql": "Work on the primary",
    "pgraft ctl sql --member node2 -- --list": "Pass options on to psql",
  },
  options: OPTIONS,
  args: { rest: restArguments("ARGUMENT", "Arguments for psql, after --") },
  run: async ({ options, args: { rest } }, session) => {
    const login = await resolveSqlLogin(session, options);
    const code = await nullIfMissing(runPsql(session, login, rest));
    if (code !== null) return code;
    if (rest.length > 0) throw usageFailure("psql is not installed; leave its arguments out, or use pgraft ctl query");
    if (session.io.inIsTerminal) return await runPrompt(session, login);
    return await runOnce(session, login, await readExactText(session.io, "-"));
  },
});

/** Finds the member. The superuser on a member's machine uses a socket, which needs no password. */
async function resolveSqlLogin(session: CtlSession, options: Values<typeof LOGIN_OPTIONS>): Promise<SqlLogin> {
  const { client, io } = session;
  const member = await chooseMember(session, options);
  const local = client.isLocal ? await client.call("GET /v1/local-login", { node: member.id }) : null;
  const user = options.username ?? local?.superuser ?? "postgres";
  const socket = local?.superuser === user ? local.socket : null;
  // The group of api.socket_group may call the API, but not enter that directory.
  const isUsable = socket && await Deno.stat(join(socket.directory, `.s.PGSQL.${socket.port}`)).catch(() => null);
  const place = isUsable && { host: socket.directory, port: socket.port };
  const login = { ...member, ...place, user, database: options.dbname ?? "postgres" };
  if (options.password) return { ...login, password: await promptForPassword(io, `Password of ${user}`) };
  if (place) return { ...login, password: "" };
  const password = io.env["PGPASSWORD"] ||
    findInPgpass(await readPgpass(session), [member.host, String(member.port), login.database, user]);
  return { ...login, password };
}

/** The service's user can say where root logs in and as whom, so root's own passwords are not at hand. */
function pgpassPathOf({ client, io: { env } }: CtlSession): string {
  if (client.isLocal && Deno.uid() === 0) return "/dev/null/pgpass";
  return env["PGPASSFILE"] || join(env["HOME"] ?? "/", ".pgpass");
}

/** Like libpq, ignores a file that others can read. */
async function readPgpass(session: CtlSession): Promise<string> {
  const path = pgpassPathOf(session);
  const info = await Deno.stat(path).catch(() => null);
  return info?.isFile && ((info.mode ?? 0) & 0o077) === 0 ? await Deno.readTextFile(path) : "";
}

/** Returns the first password in a password file for a host, port, database and user; empty if there is none. */
export function findInPgpass(text: string, wanted: readonly string[]): string {
  const unescape = (field = ""): string => field.replaceAll(/\\(.)/g, "$1");
  for (const line of text.split(/\r?\n/)) {
    const fields = [...`${line}:`.matchAll(/((?:\\.|[^:\\])*):/g)].map(([, field]) => field);
    if (wanted.every((one, at) => fields[at] === "*" || unescape(fields[at]) === one)) return unescape(fields[4]);
  }
  return "";
}

/** Imports the driver lazily, so that other commands start faster. */
async function connect(session: CtlSession, login: SqlLogin): Promise<SqlSession> {
  return await (await import("./sql_session.ts")).SqlSession.open(session, login);
}

async function runOnce(session: CtlSession, login: SqlLogin, text: string): Outcome {
  await using sql = await connect(session, login);
  const error = await sql.run(text);
  if (error === null) return;
  throw commandFailure(`Failed on ${session.nameOf(login.id)}: ${error}`);
}

async function runPsql(session: CtlSession, login: SqlLogin, args: readonly string[]): Promise<number> {
  // These two variables would redirect the connection to another server.
  const inherited = Object.entries(session.io.env).filter(([name]) => name !== "PGHOSTADDR" && name !== "PGSERVICE");
  const env = {
    ...Object.fromEntries(inherited.map(([name, value = ""]) => [name, value])),
    PGHOST: login.host,
    PGPORT: String(login.port),
    PGUSER: login.user,
    PGDATABASE: login.database,
    PGPASSWORD: login.password,
    PGPASSFILE: pgpassPathOf(session),
  };
  return (await new Deno.Command("psql", { args: [...args], clearEnv: true, env }).spawn().status).code;
}

async function runPrompt(session: CtlSession, login: SqlLogin): Outcome {
  const { io, signal } = session;
  const { endsWithSemicolon } = await import("../../../server/sql/statements.ts");
  await using sql = await connect(session, login);
  await session.note(`${session.nameOf(login.id)}, without psql: end statements with ; and leave with \\q`);
  for (let text = "";;) {
    await io.err(escapeLine(`${login.database}${text === "" ? "=" : "-"}> `));
    const line = await Promise.race([io.readLine(), untilInterrupted(signal)]);
    if (line === null || line.trim() === "\\q") return;
    text = (text + line).trimStart();
    if (!text.startsWith("\\") && !endsWithSemicolon(text)) continue;
    const error = text.startsWith("\\") ? "Commands other than \\q need psql" : await sql.run(text);
    if (error !== null) await io.err(`ERROR: ${escapeLine(error)}\n`);
    text = "";
  }
}

const DATABASE_TYPE = valueType("DATABASE", "the name of a database", (text) => text || null);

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
    ? `The node may not put its files into ${where}; as root run there: pgraft ctl functions files ${where}`
    : `Its files are in ${where}`;
  const version = answer.version === null ? "" : ` ${answer.version}`;
  const form = answer.form === "plain" ? " as plain SQL" : "";
  const done = ACTIONS.get(action) ?? action;
  return `The extension pgraft${version} ${done}${form} in the database ${answer.database}\n${put}`;
}

/** The directory's owner could replace a new file by a symlink, and root would then chmod the link's target. */
async function refuseOthersDirectory(directory: string): Promise<void> {
  if (Deno.uid() !== 0) return;
  const way = await resolveTrustedPath(resolve(directory), ROOT_ONLY);
  if (way.kind !== "others") return;
  throw commandFailure(
    `The files can't be put into ${directory}: users other than root can change ${way.path}; ` +
      "run this as the directory's owner, or let only root write there",
  );
}

export const FUNCTIONS_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl functions",
    heading: "Administer",
    summary: "The SQL functions of pgraft in a database",
    examples: { "pgraft ctl functions install --database app": "Install the functions in the database app" },
  },
  ctlCommand({
    path: "ctl functions install",
    summary: "Install the extension's files, and create the extension",
    about: [
      "Ask the node of the primary. A standby puts only the files in place. Where the server's " +
      "extension directory can't be written, the functions are made as plain SQL.",
    ],
    examples: {
      "pgraft ctl functions install": "Create the extension in the database postgres",
      "pgraft ctl functions install --database app": "Create the extension in the database app",
    },
    options: { database: optionWithDefault(DATABASE_TYPE, "postgres", "The database to install into") },
    run: async ({ options }, session) => {
      const answer = await session.client.call("POST /v1/functions", { body: { database: options.database } });
      await session.printSuccess(answer, describeInstall(answer));
    },
  }),
  defineCommand({
    path: "ctl functions files",
    summary: "Put the extension's files where PostgreSQL looks for them",
    about: [
      "Run it as root on each machine with PostgreSQL: a node runs as the database's user, who may not write " +
      "there. Without them a node makes the functions as plain SQL. This command contacts no node.",
    ],
    examples: {
      'pgraft ctl functions files "$(pg_config --sharedir)/extension"': "Put them where the installed server looks",
    },
    args: { directory: requiredArgument(FILE_TYPE, "Where the server's extensions are") },
    run: async ({ args: { directory } }, { io }) => {
      await refuseOthersDirectory(directory);
      // Imported lazily, so that other commands start faster.
      const { writeExtensionFiles } = await import("../../../server/sql/extension.ts");
      const done = await writeExtensionFiles(directory);
      if (done.kind === "not_writable") throw commandFailure(`The files can't be put into ${directory}: ${done.why}`);
      await io.out(`The files of the extension in ${directory} are of version ${done.version}\n`);
    },
  }),
  defineCommand({
    path: "ctl functions sql",
    summary: "Print the functions as plain SQL, to be run by a superuser",
    examples: { "pgraft ctl functions sql | psql -1 -d app": "Create the functions without contacting a node" },
    run: async (_call, { io }) => {
      const { plainSql } = await import("../../../pg/sql/script.ts");
      await io.out(plainSql());
    },
  }),
];

export const SQL_COMMANDS: readonly CliCommand[] = [
  SQL,
  ctlCommand({
    path: "ctl query",
    heading: "Administer",
    summary: "Run SQL on the primary or another member, and print the result",
    about: [
      "Several statements run in one transaction, and the last rows are printed. Values are texts, also in JSON.",
      ABOUT_LOGIN,
    ],
    examples: {
      "pgraft ctl query 'select now()'": "Ask the primary",
      "pgraft ctl query -r standby -U app -d shop -f report.sql -o csv": "Export from a standby",
    },
    options: {
      command: valueOption(textType("SQL"), "The same as the argument", { short: "c" }),
      file: valueOption(FILE_TYPE, "Read the statements from this file; - for standard input", { short: "f" }),
      ...OPTIONS,
    },
    args: { sql: optionalArgument(textType("SQL"), "The statements") },
    run: async ({ options, args: { sql } }, session) => {
      const { command, file } = options;
      const [given, ...more] = [sql, command, file].filter((one) => one !== null);
      if (given === undefined || more.length > 0) throw usageFailure("Give one of SQL, --command and --file");
      const text = file === null ? given : await readExactText(session.io, file);
      return await runOnce(session, await resolveSqlLogin(session, options), text);
    },
  }),
];
