import { resolve } from "node:path";
import { nullIfMissing, parsedValue, type ValueType } from "../../base/mod.ts";
import {
  EXTENSION_RESPONSE,
  type ExtensionJson,
} from "../../server/platform/http/schemas.ts";
import {
  resolveTrustedPath,
  ROOT_ONLY,
} from "../../server/platform/os/root_files.ts";
import {
  type CliCommand,
  type CommandGroup,
  defineCommand,
  defineGroup,
  FILE_TYPE,
  optionalArgument,
  optionWithDefault,
  requiredArgument,
  restArguments,
  textType,
  valueOption,
} from "../command.ts";
import { CommandFailure, escapeLine, EXIT } from "../io.ts";
import { untilInterrupted } from "./change.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printSuccess,
  readNamedText,
} from "./session.ts";
import {
  LOGIN_OPTIONS,
  resolveSqlLogin,
  type SqlLogin,
  type SqlSession,
} from "./sql_session.ts";
import { waitTimeoutOption } from "./status.ts";

const OPTIONS = { ...LOGIN_OPTIONS, timeout: waitTimeoutOption(60) };
const ABOUT_LOGIN =
  "It logs in like any client, by the pg_hba rules, PGSSLMODE and PGSSLROOTCERT. " +
  "On the member's own machine, root and the node's OS user are the superuser without a password.";

const SQL: CliCommand = ctlCommand({
  path: "ctl sql",
  aliases: ["ctl psql"],
  summary:
    "Open psql on the primary or another member; without psql, a small prompt",
  about: [ABOUT_LOGIN],
  examples: [{ line: "pgraft ctl sql", does: "Work on the primary" }, {
    line: "pgraft ctl sql --member node2 -- --list",
    does: "Pass options on to psql",
  }],
  options: OPTIONS,
  args: { rest: restArguments("ARGUMENT", "Arguments for psql, after --") },
  run: async ({ options, args: { rest } }, session) => {
    const login = await resolveSqlLogin(session, options);
    const code = await nullIfMissing(runPsql(session, login, rest));
    if (code !== null) return code;
    if (rest.length > 0) {
      throw new CommandFailure(
        "psql is not installed; leave its arguments out, or use pgraft ctl query",
        EXIT.usage,
      );
    }
    if (session.io.inIsTerminal) return await runPrompt(session, login);
    return await runOnce(
      session,
      login,
      await readNamedText(session.io, "-"),
    );
  },
});

const QUERY: CliCommand = ctlCommand({
  path: "ctl query",
  summary: "Run SQL on the primary or another member, and print the result",
  about: [
    "Several statements run in one transaction, and the last rows are printed. Values are texts, also in JSON.",
    ABOUT_LOGIN,
  ],
  examples: [
    { line: "pgraft ctl query 'select now()'", does: "Ask the primary" },
    {
      line: "pgraft ctl query -r standby -U app -d shop -f report.sql -o csv",
      does: "Export from a standby",
    },
  ],
  options: {
    command: valueOption(textType("SQL"), {
      short: "c",
      help: "The same as the argument",
    }),
    file: valueOption(FILE_TYPE, {
      short: "f",
      help: "Read the statements from this file; - for standard input",
    }),
    ...OPTIONS,
  },
  args: { sql: optionalArgument(textType("SQL"), "The statements") },
  run: async ({ options, args: { sql } }, session) => {
    const { command, file } = options;
    const [given, ...more] = [sql, command, file].filter((one) => one !== null);
    if (given === undefined || more.length > 0) {
      throw new CommandFailure(
        "Give one of SQL, --command and --file",
        EXIT.usage,
      );
    }
    const text = file === null ? given : await readNamedText(session.io, file);
    return await runOnce(
      session,
      await resolveSqlLogin(session, options),
      text,
    );
  },
});

/** The commands that run SQL. */
export const SQL_COMMANDS: readonly CliCommand[] = [SQL, QUERY];

/** Imports the driver lazily, so that other commands start faster. */
async function connect(
  session: CtlSession,
  login: SqlLogin,
): Promise<SqlSession> {
  return await (await import("./sql_session.ts")).openSqlSession(
    session,
    login,
  );
}

async function runOnce(
  session: CtlSession,
  login: SqlLogin,
  text: string,
): Promise<number> {
  await using sql = await connect(session, login);
  const error = await sql.run(text);
  if (error === null) return EXIT.ok;
  throw new CommandFailure(
    `Failed on node ${login.id}: ${error}`,
    EXIT.failure,
  );
}

async function runPsql(
  { io }: CtlSession,
  login: SqlLogin,
  args: readonly string[],
): Promise<number> {
  // These two would lead to another server.
  const inherited = Object.entries(io.env).filter(([name]) =>
    name !== "PGHOSTADDR" && name !== "PGSERVICE"
  );
  const env = {
    ...Object.fromEntries(inherited.map(([name, value = ""]) => [name, value])),
    PGHOST: login.host,
    PGPORT: String(login.port),
    PGUSER: login.user,
    PGDATABASE: login.database,
    PGPASSWORD: login.password,
  };
  return (await new Deno.Command("psql", {
    args: [...args],
    clearEnv: true,
    env,
  }).spawn().status).code;
}

async function runPrompt(
  session: CtlSession,
  login: SqlLogin,
): Promise<number> {
  const { io, signal } = session;
  const { endsWithSemicolon } = await import("../../server/sql/statements.ts");
  await using sql = await connect(session, login);
  await printNote(
    session,
    `Node ${login.id}, without psql: end statements with ; and leave with \\q`,
  );
  for (let text = "";;) {
    await io.err(escapeLine(`${login.database}${text === "" ? "=" : "-"}> `));
    const line = await Promise.race([io.readLine(), untilInterrupted(signal)]);
    if (line === null || line.trim() === "\\q") return EXIT.ok;
    text = (text + line).trimStart();
    if (!text.startsWith("\\") && !endsWithSemicolon(text)) continue;
    const error = text.startsWith("\\")
      ? "Commands other than \\q need psql"
      : await sql.run(text);
    if (error !== null) await io.err(`ERROR: ${escapeLine(error)}\n`);
    text = "";
  }
}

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
        "../../server/sql/extension.ts"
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
      const { plainSql } = await import("../../pg/sql/script.ts");
      await io.out(plainSql());
      return EXIT.ok;
    },
  }),
];
