import { nullIfMissing } from "../../base/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { optionalArgument, restArguments, valueOption } from "../options.ts";
import { escapeLine } from "../style.ts";
import { FILE_TYPE, textType } from "../text_types.ts";
import { untilInterrupted } from "./confirmation.ts";
import { waitTimeoutOption } from "./progress.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  readNamedText,
} from "./session.ts";
import { LOGIN_OPTIONS, resolveSqlLogin, type SqlLogin } from "./sql_login.ts";
import type { SqlSession } from "./sql_session.ts";

const OPTIONS = { ...LOGIN_OPTIONS, timeout: waitTimeoutOption(60) };
const ABOUT_LOGIN =
  "It logs in like any client, by the pg_hba rules, PGSSLMODE and PGSSLROOTCERT. " +
  "On the member's own machine, root and the node's OS user are the superuser without a password.";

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
  const { endsWithSemicolon } = await import("../../server/postgres/mod.ts");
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

/** The commands that run SQL. */
export const SQL_COMMANDS: readonly CliCommand[] = [SQL, QUERY];
