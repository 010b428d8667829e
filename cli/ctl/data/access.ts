import { isoTime, randomHex } from "../../../base/mod.ts";
import type { BodyFor } from "../../../server/api/mod.ts";
import { RIGHTS } from "../../../server/platform/http/contract.ts";
import type { TokenJson } from "../../../server/platform/http/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import { flagOption, requiredArgument, requiredOption, valueOption, type Values } from "../../framework/options.ts";
import { promptForPassword } from "../../framework/prompt.ts";
import { escapeLine } from "../../framework/text.ts";
import { choiceType, FILE_TYPE, secondsType, textType } from "../../framework/value_types.ts";
import { formatCell, type TableCell } from "../output.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags, ctlCommand, type CtlSession } from "../session.ts";
import { waitTimeoutOption } from "../status.ts";

const PASSWORD_BYTES = 18;
/** Control characters, and those that clients replace or drop before they hash a password (SASLprep). */
const UNSTABLE = /\p{Cc}|(?! )\p{Z}|\p{Default_Ignorable_Code_Point}|\u1806/u;
const NAME = requiredArgument(textType("NAME"), "The name; upper and lower case differ");
const MIN_TOKEN_LIFE_MS = 1000;
const MAX_TOKEN_LIFE_MS = 36_500 * 86_400_000;
const TOKEN_COLUMNS = ["NAME", "RIGHT", "CREATED", "EXPIRES"];

const PASSWORD_OPTIONS = {
  password: flagOption("Ask for the password", { short: "W" }),
  passwordFile: valueOption(FILE_TYPE, "Read the password from this file; - for standard input"),
  timeout: waitTimeoutOption(1),
};
const ABOUT_PASSWORD = [
  "By default a random password is made and printed, once. Only its SCRAM verifier leaves this machine.",
];

async function readPassword(
  { io }: CtlSession,
  { password, passwordFile }: Values<typeof PASSWORD_OPTIONS>,
): Promise<string | null> {
  if (passwordFile !== null) return (await readExactText(io, passwordFile)).replace(/\r?\n$/, "");
  if (!password) return null;
  const typed = await promptForPassword(io, "New password");
  if (typed === await promptForPassword(io, "Again")) return typed;
  throw commandFailure("The two passwords differ; nothing was changed");
}

export function requireUsablePassword(password: string, user: string): void {
  if (password !== "" && !UNSTABLE.test(password) && password === password.normalize("NFKC")) return;
  throw usageFailure(
    `The password of ${user} is empty, or has characters that clients treat differently; choose another`,
  );
}

async function sendWithPassword(
  session: CtlSession,
  options: Values<typeof PASSWORD_OPTIONS>,
  route: "POST /v1/users" | "POST /v1/users/password",
  fields: Omit<BodyFor<"POST /v1/users">, "verifier">,
): Promise<void> {
  const given = await readPassword(session, options);
  const password = given ?? randomHex(PASSWORD_BYTES);
  requireUsablePassword(password, fields.name);
  // Imported lazily, so that other commands start faster.
  const { createScramVerifier } = await import("../../../pg/protocol/scram.ts");
  const answer = await session.client.call(
    route,
    { body: { ...fields, verifier: createScramVerifier(password) } },
    "pgraft ctl user list, and set the password again",
  );
  if (given !== null) {
    return await session.printSuccess(answer, escapeLine(`The user ${answer.name} has that password`));
  }
  await session.print({ ...answer, password }, password);
  await session.note(`That is the password of ${answer.name}; it is not shown again`);
}

const CREATE_USER: CliCommand = ctlCommand({
  path: "ctl user create",
  aliases: ["ctl user add"],
  summary: "Create a user with a password",
  about: ABOUT_PASSWORD,
  examples: { "pgraft ctl user create app": "Create app, and print its password" },
  options: {
    superuser: flagOption("It may do everything"),
    createdb: flagOption("It may create databases"),
    ...PASSWORD_OPTIONS,
  },
  args: { name: NAME },
  run: async ({ options, args: { name } }, session) => {
    const { superuser, createdb } = options;
    await sendWithPassword(session, options, "POST /v1/users", { name, superuser, createdb });
    await session.note("It can log in where a rule of pgraft ctl hba list admits it");
  },
});

const CREATE_DATABASE: CliCommand = ctlCommand({
  path: "ctl database create",
  summary: "Create a database",
  examples: { "pgraft ctl database create shop --owner app": "Create shop for the user app" },
  options: {
    owner: valueOption(textType("USER"), "Its owner; by default the superuser"),
    timeout: waitTimeoutOption(1),
  },
  args: { name: NAME },
  run: async ({ options: { owner }, args: { name } }, session) => {
    const answer = await session.client.call(
      "POST /v1/databases",
      { body: { name, ...owner !== null && { owner } } },
      "pgraft ctl database list",
    );
    await session.printSuccess(answer, escapeLine(`The database ${name} is created`));
  },
});

export const DROP_OPTIONS = { ...CONFIRM_OPTIONS, timeout: waitTimeoutOption(10) };

/** Has the primary say what would go, asks, and drops it. */
export async function dropAfterAsking(
  session: CtlSession,
  flags: ConfirmFlags,
  body: BodyFor<"POST /v1/drop">,
): Outcome {
  const { effects } = await session.client.call("POST /v1/drop", { body, dry_run: true });
  if (!await session.mayProceed(flags, effects)) return;
  const answer = await session.client.call("POST /v1/drop", { body }, `pgraft ctl ${body.kind} list`);
  await session.printSuccess(answer, escapeLine(`The ${body.kind} ${body.name} is dropped`));
}

export const USER_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl user",
    heading: "Use the database",
    summary: "Create, list and drop PostgreSQL's users, and set their passwords",
    examples: CREATE_USER.examples,
  },
  CREATE_USER,
  ctlCommand({
    path: "ctl user password",
    summary: "Give a user a new password",
    about: ABOUT_PASSWORD,
    examples: { "pgraft ctl user password postgres --password": "Type the superuser's new password" },
    options: { ...PASSWORD_OPTIONS, ...CONFIRM_OPTIONS },
    args: { name: NAME },
    run: async ({ options, args: { name } }, session) => {
      if (await session.mayProceed(options, [`New sessions of ${name} can't log in with the old password.`])) {
        await sendWithPassword(session, options, "POST /v1/users/password", { name });
      }
    },
  }),
  ctlCommand({
    path: "ctl user list",
    summary: "List the roles that may log in",
    examples: { "pgraft ctl user list": "See who is a superuser" },
    run: async (_call, session) => {
      const body = await session.client.call("GET /v1/users");
      const rows = body.users.map((one) => [
        one.name,
        ...[one.superuser, one.createdb, one.has_password].map((is) => is ? "yes" : "no"),
        formatCell(one.member_of.join(", ")),
      ]);
      await session.printTable(body, ["USER", "SUPERUSER", "CREATEDB", "PASSWORD", "MEMBER OF"], rows);
    },
  }),
  ctlCommand({
    path: "ctl user drop",
    summary: "Drop a user that owns nothing, and end its sessions",
    examples: { "pgraft ctl user drop ann": "Say what would go, ask, and drop ann" },
    options: DROP_OPTIONS,
    args: { name: NAME },
    run: ({ options, args: { name } }, session) => dropAfterAsking(session, options, { kind: "user", name }),
  }),
  {
    path: "ctl database",
    heading: "Use the database",
    summary: "Create, list and drop databases",
    examples: CREATE_DATABASE.examples,
  },
  CREATE_DATABASE,
  ctlCommand({
    path: "ctl database drop",
    summary: "Drop a database with all its data",
    examples: { "pgraft ctl database drop shop --dry-run": "See what would go" },
    options: { endSessions: flagOption("End its sessions, instead of refusing while there are any"), ...DROP_OPTIONS },
    args: { name: NAME },
    run: ({ options, args: { name } }, session) =>
      dropAfterAsking(session, options, { kind: "database", name, end_sessions: options.endSessions }),
  }),
  ctlCommand({
    path: "ctl database list",
    summary: "List the databases, with their sessions on the primary",
    examples: { "pgraft ctl database list": "See who owns which" },
    run: async (_call, session) => {
      const body = await session.client.call("GET /v1/databases");
      const rows = body.databases.map((
        one,
      ) => [one.name, one.owner, one.encoding, one.collation, String(one.sessions)]);
      await session.printTable(body, ["DATABASE", "OWNER", "ENCODING", "COLLATION", "SESSIONS"], rows);
    },
  }),
];

const TOKEN_NAME = requiredArgument(textType("NAME"), "The token's name: letters, digits, dots and hyphens");

function expiryCell(token: TokenJson): TableCell {
  const end = isoTime(token.expires_at_ms);
  if (end === null) return "never";
  // A browser's token stays in the table after its revocation, so that its link can't be used again.
  if (token.expires_at_ms === token.created_at_ms) return { text: "revoked", style: "red" };
  const hasExpired = Date.parse(end) <= Date.now();
  return hasExpired ? { text: `${end} (expired)`, style: "red" } : end;
}

async function listTokens(session: CtlSession): Outcome {
  const body = await session.client.call("GET /v1/tokens");
  const rows = body.tokens.map((token) => [
    token.name,
    token.prefix === "" ? token.right : `${token.right} ${JSON.stringify(token.prefix)}`,
    isoTime(token.created_at_ms) ?? "-",
    expiryCell(token),
  ]);
  await session.printTable(body, TOKEN_COLUMNS, rows);
}

export const TOKEN_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl token",
    heading: "Access",
    aliases: ["ctl tokens"],
    summary: "Make, list and revoke tokens for callers over TCP",
    examples: { "pgraft ctl token list": "List them" },
  },
  ctlCommand({
    path: "ctl token create",
    summary: "Create a token for calling the API over TCP",
    about: [
      "The token alone goes to standard output, this once: the cluster keeps its hash only. It is valid on " +
      "every node, for --token-file here and as Authorization: Bearer elsewhere. Its name appears in the " +
      "audit log and in the history of configuration.",
      "The right to operate includes that to read, and the right to administer includes both. The right keys is for applications: it allows only keys and watches. The right to route is for pgraft router, and allows nothing else.",
    ],
    examples: {
      "(umask 077; pgraft ctl token create deploy --right operate > deploy.token)":
        "Put one into a file that nobody else can read",
      "pgraft ctl token create grafana --right read --expires 90d": "Create a token that expires",
    },
    options: {
      right: requiredOption(
        choiceType("RIGHT", RIGHTS),
        "What its bearer may do: read, operate, administer, keys, or route",
      ),
      prefix: valueOption(textType("TEXT"), "With the right keys, what every key must begin with"),
      expires: valueOption(
        secondsType("TIME", MIN_TOKEN_LIFE_MS, MAX_TOKEN_LIFE_MS),
        "How long the token is valid, such as 90d; else until it is revoked",
      ),
    },
    args: { name: TOKEN_NAME },
    run: async ({ options: { right, prefix, expires }, args: { name } }, session) => {
      const body = await session.client.call("POST /v1/tokens", {
        body: { name, right, ...prefix !== null && { prefix }, ...expires !== null && { expires_in_ms: expires } },
      }, "pgraft ctl token list");
      await session.print(body, body.token);
      const end = isoTime(body.expires_at_ms);
      const until = end === null ? "until it is revoked" : `until ${end}`;
      await session.note(`${name} may ${right === "keys" ? "use keys" : right} ${until}; the token is not shown again`);
    },
  }),
  ctlCommand({
    path: "ctl token list",
    aliases: ["ctl token ls"],
    summary: "List the tokens with their rights and expiry",
    about: ["Tokens from api.token_file are not listed."],
    examples: { "pgraft ctl token list": "List them" },
    run: (_call, session) => listTokens(session),
  }),
  ctlCommand({
    path: "ctl token revoke",
    aliases: ["ctl token rm"],
    summary: "Revoke a token on all nodes",
    examples: { "pgraft ctl token revoke deploy": "Revoke the token named deploy" },
    args: { name: TOKEN_NAME },
    run: async ({ args: { name } }, session) => {
      const body = await session.client.call("DELETE /v1/tokens/:name", { name });
      await session.printSuccess(body, `The token ${name} is revoked`);
    },
  }),
];
