import {
  CATALOG_CHANGED_RESPONSE,
  DATABASES_RESPONSE,
  USERS_RESPONSE,
} from "../../server/health/schemas.ts";
import {
  type CliCommand,
  type CommandGroup,
  defineGroup,
  FILE_TYPE,
  flagOption,
  type OptionValues,
  requiredArgument,
  textType,
  valueOption,
} from "../command.ts";
import { CommandFailure, escapeLine, EXIT } from "../io.ts";
import { CONFIRM_OPTIONS, mayProceed, promptForPassword } from "./change.ts";
import { formatCell, tableLines } from "./output.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printResult,
  printSuccess,
  readNamedText,
} from "./session.ts";
import { waitTimeoutOption } from "./status.ts";

const PASSWORD_BYTES = 18;
/** Control characters, and those that clients replace or drop before they hash a password (SASLprep). */
const UNSTABLE = /\p{Cc}|(?! )\p{Z}|\p{Default_Ignorable_Code_Point}|\u1806/u;
const NAME = requiredArgument(
  textType("NAME"),
  "The name; upper and lower case differ",
);
const PASSWORD_OPTIONS = {
  password: flagOption({ short: "W", help: "Ask for the password" }),
  passwordFile: valueOption(FILE_TYPE, {
    help: "Read the password from this file; - for standard input",
  }),
  timeout: waitTimeoutOption(1),
};
const ABOUT_PASSWORD = [
  "By default a random password is made and printed, once. Only its SCRAM verifier leaves this machine.",
];

async function readPassword(
  { io }: CtlSession,
  { password, passwordFile }: OptionValues<typeof PASSWORD_OPTIONS>,
): Promise<string | null> {
  if (passwordFile !== null) {
    return (await readNamedText(io, passwordFile)).replace(/\r?\n$/, "");
  }
  if (!password) return null;
  const typed = await promptForPassword(io, "New password");
  if (typed === await promptForPassword(io, "Again")) return typed;
  throw new CommandFailure(
    "The two passwords differ; nothing was changed",
    EXIT.failure,
  );
}

async function sendWithPassword(
  session: CtlSession,
  options: OptionValues<typeof PASSWORD_OPTIONS>,
  path: string,
  fields: object,
): Promise<void> {
  const given = await readPassword(session, options);
  const password = given ??
    crypto.getRandomValues(new Uint8Array(PASSWORD_BYTES)).toHex();
  if (
    password === "" || UNSTABLE.test(password) ||
    password !== password.normalize("NFKC")
  ) {
    throw new CommandFailure(
      "The password is empty, or has characters that clients treat differently; choose another",
      EXIT.usage,
    );
  }
  // Imported lazily, so that other commands start faster.
  const { createScramVerifier } = await import("../../pg/protocol/scram.ts");
  const answer = await session.client.call(CATALOG_CHANGED_RESPONSE, {
    method: "POST",
    path,
    body: { ...fields, verifier: createScramVerifier(password) },
    isIdempotent: false,
    checkCommand: "pgraft ctl user list, and set the password again",
  });
  if (given !== null) {
    return await printSuccess(
      session,
      answer,
      escapeLine(`The user ${answer.name} has that password`),
    );
  }
  await printResult(session, { ...answer, password }, password);
  await printNote(
    session,
    `That is the password of ${answer.name}; it is not shown again`,
  );
}

const CREATE_USER: CliCommand = ctlCommand({
  path: "ctl user create",
  aliases: ["ctl user add"],
  summary: "Create a user with a password",
  about: ABOUT_PASSWORD,
  examples: [{
    line: "pgraft ctl user create app",
    does: "Create app, and print its password",
  }],
  options: {
    superuser: flagOption({ help: "It may do everything" }),
    createdb: flagOption({ help: "It may create databases" }),
    ...PASSWORD_OPTIONS,
  },
  args: { name: NAME },
  run: async ({ options, args: { name } }, session) => {
    const { superuser, createdb } = options;
    await sendWithPassword(session, options, "/v1/users", {
      name,
      superuser,
      createdb,
    });
    await printNote(
      session,
      "It can log in where a rule of pgraft ctl hba list admits it",
    );
    return EXIT.ok;
  },
});

const SET_PASSWORD: CliCommand = ctlCommand({
  path: "ctl user password",
  summary: "Give a user a new password",
  about: ABOUT_PASSWORD,
  examples: [{
    line: "pgraft ctl user password postgres --password",
    does: "Type the superuser's new password",
  }],
  options: { ...PASSWORD_OPTIONS, ...CONFIRM_OPTIONS },
  args: { name: NAME },
  run: async ({ options, args: { name } }, session) => {
    if (
      await mayProceed(session, options, [
        `New sessions of ${name} can't log in with the old password.`,
      ])
    ) {
      await sendWithPassword(session, options, "/v1/users/password", { name });
    }
    return EXIT.ok;
  },
});

const LIST_USERS: CliCommand = ctlCommand({
  path: "ctl user list",
  summary: "List the roles that may log in",
  examples: [{ line: "pgraft ctl user list", does: "See who is a superuser" }],
  options: {},
  args: {},
  run: async (_call, session) => {
    const body = await session.client.get(USERS_RESPONSE, "/v1/users");
    const rows = body.users.map((
      one,
    ) => [
      one.name,
      ...[one.superuser, one.createdb, one.has_password].map((is) =>
        is ? "yes" : "no"
      ),
      formatCell(one.member_of.join(", ")),
    ]);
    await printResult(
      session,
      body,
      tableLines(
        ["USER", "SUPERUSER", "CREATEDB", "PASSWORD", "MEMBER OF"],
        rows,
        session.paint,
      ).join("\n"),
    );
    return EXIT.ok;
  },
});

const CREATE_DATABASE: CliCommand = ctlCommand({
  path: "ctl database create",
  summary: "Create a database",
  examples: [{
    line: "pgraft ctl database create shop --owner app",
    does: "Create shop for the user app",
  }],
  options: {
    owner: valueOption(textType("USER"), {
      help: "Its owner; by default the superuser",
    }),
    timeout: waitTimeoutOption(1),
  },
  args: { name: NAME },
  run: async ({ options: { owner }, args: { name } }, session) => {
    const answer = await session.client.call(CATALOG_CHANGED_RESPONSE, {
      method: "POST",
      path: "/v1/databases",
      body: { name, ...owner !== null && { owner } },
      isIdempotent: false,
      checkCommand: "pgraft ctl database list",
    });
    await printSuccess(
      session,
      answer,
      escapeLine(`The database ${name} is created`),
    );
    return EXIT.ok;
  },
});

const LIST_DATABASES: CliCommand = ctlCommand({
  path: "ctl database list",
  summary: "List the databases, with their sessions on the primary",
  examples: [{ line: "pgraft ctl database list", does: "See who owns which" }],
  options: {},
  args: {},
  run: async (_call, session) => {
    const body = await session.client.get(DATABASES_RESPONSE, "/v1/databases");
    const rows = body.databases.map((
      one,
    ) => [
      one.name,
      one.owner,
      one.encoding,
      one.collation,
      String(one.sessions),
    ]);
    await printResult(
      session,
      body,
      tableLines(
        ["DATABASE", "OWNER", "ENCODING", "COLLATION", "SESSIONS"],
        rows,
        session.paint,
      ).join("\n"),
    );
    return EXIT.ok;
  },
});

/** `pgraft ctl user` and `pgraft ctl database`. */
export const USER_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "ctl user",
    summary: "Create and list PostgreSQL's users, and set their passwords",
    examples: CREATE_USER.examples,
    options: {},
  }),
  CREATE_USER,
  SET_PASSWORD,
  LIST_USERS,
  defineGroup({
    path: "ctl database",
    summary: "Create and list databases",
    examples: CREATE_DATABASE.examples,
    options: {},
  }),
  CREATE_DATABASE,
  LIST_DATABASES,
];
