/**
 * `ctl sql` and `ctl sql query`, which run SQL on a member. `ctl sql` starts psql if it is installed, and otherwise
 * falls back to a minimal prompt.
 *
 * @module
 */
import { nullIfMissing } from "../../../base/mod.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import { untilInterrupted } from "../../framework/interrupt.ts";
import { optionalArgument, restArguments, valueOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { FILE_TYPE, textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { pgpassPathOf } from "./pgpass.ts";
import { LOGIN_OPTIONS, resolveSqlLogin, type SqlLogin } from "./sql_login.ts";
import type { SqlSession } from "./sql_session.ts";

const OPTIONS = { ...LOGIN_OPTIONS, timeout: waitTimeoutOption(60) };
const ABOUT_LOGIN =
  "On a database node, root and the node's OS user connect as the superuser without a password. Other users " +
  "connect as regular clients, subject to the pg_hba rules, PGSSLMODE and PGSSLROOTCERT.";

/** Opens a session. The driver is imported lazily, so that other commands start faster. */
async function connect(session: CtlSession, login: SqlLogin): Promise<SqlSession> {
  const driver = await import("./sql_session.ts");
  return await driver.SqlSession.open(session, login);
}

async function runOnce(session: CtlSession, login: SqlLogin, text: string): Outcome {
  await using sql = await connect(session, login);
  const outcome = await sql.run(text);
  if (!outcome.ok) throw commandFailure(`Query failed on ${session.nameOf(login.id)}: ${outcome.reason}`);
}

/** Runs psql, and returns its exit code. Throws `NotFound` if it is not installed. */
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

/** Reads statements from the terminal and runs them, until `\q` or the end of the input. */
async function runPrompt(session: CtlSession, login: SqlLogin): Outcome {
  const { io, signal } = session;
  const { endsWithSemicolon } = await import("../../../server/sql/lexer.ts");
  await using sql = await connect(session, login);
  await session.note(
    `Connected to ${session.nameOf(login.id)} (psql is not installed). End statements with ; and quit with \\q`,
  );

  let text = "";
  while (true) {
    // As in psql, the prompt shows whether a statement is being continued.
    const prompt = text === "" ? "=>" : "->";
    await io.err(escapeLine(`${login.database}${prompt} `));
    const line = await Promise.race([io.readLine(), untilInterrupted(signal)]);
    if (line === null || line.trim() === "\\q") return;

    text = (text + line).trimStart();
    if (text.startsWith("\\")) {
      await io.err("ERROR: Commands other than \\q require psql\n");
      text = "";
    } else if (endsWithSemicolon(text)) {
      const outcome = await sql.run(text);
      if (!outcome.ok) await io.err(`ERROR: ${escapeLine(outcome.reason)}\n`);
      text = "";
    }
  }
}

const SQL: CliCommand = ctlCommand({
  path: "ctl sql",
  summary: "Open psql, run a query, or install pgraft's SQL functions",
  about: [ABOUT_LOGIN],
  examples: {
    "pgraft ctl sql": "Open psql on the primary",
    "pgraft ctl sql --node node2 -- --list": "Pass options to psql",
  },
  options: OPTIONS,
  args: { rest: restArguments("ARGUMENT", "Arguments for psql, after --") },
  run: async ({ options, args }, session) => {
    const { rest } = args;
    const login = await resolveSqlLogin(session, options);
    const code = await nullIfMissing(runPsql(session, login, rest));
    if (code !== null) return code;

    // psql is not installed.
    if (rest.length > 0) {
      throw usageFailure("psql is not installed; omit the psql arguments, or use pgraft ctl sql query");
    }
    if (session.io.inIsTerminal) return await runPrompt(session, login);
    return await runOnce(session, login, await readExactText(session.io, "-"));
  },
});

export const SQL_COMMANDS: readonly CliCommand[] = [
  SQL,
  ctlCommand({
    path: "ctl sql query",
    summary: "Run SQL on the primary or another node, and print the result",
    about: [
      "Multiple statements run in one transaction, and only the last result is printed. All values are strings, " +
      "including in JSON.",
      ABOUT_LOGIN,
    ],
    examples: {
      "pgraft ctl sql query 'select now()'": "Query the primary",
      "pgraft ctl sql query -r standby -U app -d shop -f report.sql -o csv": "Export a standby's query result as CSV",
    },
    options: {
      command: valueOption(textType("SQL"), "The statements, as an alternative to the SQL argument", { short: "c" }),
      file: valueOption(FILE_TYPE, "Read the statements from this file; - for standard input", { short: "f" }),
      ...OPTIONS,
    },
    args: { sql: optionalArgument(textType("SQL"), "The statements") },
    run: async ({ options, args }, session) => {
      const { sql } = args;
      const { command, file } = options;
      const [source, ...otherSources] = [sql, command, file].filter((value) => value !== null);
      if (source === undefined || otherSources.length > 0) {
        throw usageFailure("Specify exactly one of the SQL argument, --command or --file");
      }
      const text = file === null ? source : await readExactText(session.io, file);
      return await runOnce(session, await resolveSqlLogin(session, options), text);
    },
  }),
];
