/**
 * `ctl database user`: manages PostgreSQL's login roles. Passwords are hashed here, so the API sees only SCRAM
 * verifiers.
 *
 * @module
 */
import { randomHex } from "../../../base/mod.ts";
import type { BodyFor } from "../../../server/api/mod.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import { flagOption, valueOption, type Values } from "../../framework/options.ts";
import { promptForPassword } from "../../framework/prompt.ts";
import { escapeLine } from "../../framework/text.ts";
import { FILE_TYPE } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS, waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { formatCell } from "../table.ts";
import { confirmAndDrop, DROP_OPTIONS, OBJECT_NAME_ARGUMENT } from "./objects.ts";

const PASSWORD_BYTES = 18;
/** Control characters, and those that clients replace or drop before they hash a password (SASLprep). */
const SASLPREP_UNSAFE = /\p{Cc}|(?! )\p{Z}|\p{Default_Ignorable_Code_Point}|\u1806/u;

const PASSWORD_OPTIONS = {
  password: flagOption("Prompt for the password", { short: "W" }),
  passwordFile: valueOption(FILE_TYPE, "Read the password from this file; - for standard input"),
  timeout: waitTimeoutOption(1),
};
const ABOUT_PASSWORD = [
  "By default, a random password is generated and printed once. Only its SCRAM verifier is sent to the cluster.",
];

/** Reads the password from a file or the terminal. Returns null if the user wants a generated one. */
async function readPassword(
  { io }: CtlSession,
  { password, passwordFile }: Values<typeof PASSWORD_OPTIONS>,
): Promise<string | null> {
  if (passwordFile !== null) return (await readExactText(io, passwordFile)).replace(/\r?\n$/, "");
  if (!password) return null;
  const typed = await promptForPassword(io, "New password");
  const repeated = await promptForPassword(io, "Repeat password");
  if (typed !== repeated) throw commandFailure("The passwords do not match; nothing was changed");
  return typed;
}

/** Rejects a password that clients would normalize before hashing, because it would not match its verifier. */
export function requireUsablePassword(password: string, user: string): void {
  const survivesNormalization = !SASLPREP_UNSAFE.test(password) && password === password.normalize("NFKC");
  if (password !== "" && survivesNormalization) return;
  throw usageFailure(
    `The password for ${user} is empty or contains characters that clients handle inconsistently; choose another ` +
      "password",
  );
}

/**
 * Creates a user or changes its password. A generated password is printed, because it cannot be recovered later.
 */
async function sendWithPassword(
  session: CtlSession,
  options: Values<typeof PASSWORD_OPTIONS>,
  route: "POST /v1/users" | "POST /v1/users/password",
  fields: Omit<BodyFor<"POST /v1/users">, "verifier">,
): Promise<void> {
  const supplied = await readPassword(session, options);
  const password = supplied ?? randomHex(PASSWORD_BYTES);
  requireUsablePassword(password, fields.name);

  // Imported lazily, so that other commands start faster.
  const { createScramVerifier } = await import("../../../pg/protocol/scram.ts");
  const body = { ...fields, verifier: createScramVerifier(password) };
  const adviceIfOutcomeUnknown = "pgraft ctl database user list, and set the password again";
  const response = await session.client.call(route, { body }, adviceIfOutcomeUnknown);

  if (supplied !== null) {
    return await session.printSuccess(response, escapeLine(`Set the password for user ${response.name}`));
  }
  await session.print({ ...response, password }, password);
  await session.note(`Save this password for user ${response.name}; it will not be shown again`);
}

const CREATE_USER: CliCommand = ctlCommand({
  path: "ctl database user create",
  aliases: ["ctl database user add"],
  summary: "Create a user with a password",
  about: ABOUT_PASSWORD,
  examples: { "pgraft ctl database user create app": "Create the user app, and print its password" },
  options: {
    superuser: flagOption("Make the user a superuser"),
    createdb: flagOption("Allow the user to create databases"),
    ...PASSWORD_OPTIONS,
  },
  args: { name: OBJECT_NAME_ARGUMENT },
  run: async ({ options, args: { name } }, session) => {
    const { superuser, createdb } = options;
    await sendWithPassword(session, options, "POST /v1/users", { name, superuser, createdb });
    await session.note("If you changed the default pg_hba rules, check that one matches: pgraft ctl config hba list");
  },
});

export const USER_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl database user",
    summary: "Manage PostgreSQL users and their passwords",
    examples: CREATE_USER.examples,
  },
  CREATE_USER,
  ctlCommand({
    path: "ctl database user password",
    summary: "Change a user's password",
    about: ABOUT_PASSWORD,
    examples: { "pgraft ctl database user password postgres --password": "Prompt for the superuser's new password" },
    options: { ...PASSWORD_OPTIONS, ...CONFIRM_OPTIONS },
    args: { name: OBJECT_NAME_ARGUMENT },
    run: async ({ options, args: { name } }, session) => {
      if (await session.mayProceed(options, [`User ${name} will no longer be able to log in with the old password.`])) {
        await sendWithPassword(session, options, "POST /v1/users/password", { name });
      }
    },
  }),
  ctlCommand({
    path: "ctl database user list",
    summary: "List the roles that can log in",
    examples: { "pgraft ctl database user list": "List the users and their attributes" },
    run: async (_call, session) => {
      const body = await session.client.call("GET /v1/users");
      const rows = body.users.map((user) => [
        user.name,
        ...[user.superuser, user.createdb, user.has_password].map((flag) => flag ? "yes" : "no"),
        formatCell(user.member_of.join(", ")),
      ]);
      await session.printTable(body, ["USER", "SUPERUSER", "CREATEDB", "PASSWORD", "MEMBER OF"], rows);
    },
  }),
  ctlCommand({
    path: "ctl database user drop",
    summary: "Drop a user that owns no objects, and terminate its sessions",
    examples: { "pgraft ctl database user drop ann": "Drop the user ann" },
    options: DROP_OPTIONS,
    args: { name: OBJECT_NAME_ARGUMENT },
    run: ({ options, args: { name } }, session) => confirmAndDrop(session, options, { kind: "user", name }),
  }),
];
