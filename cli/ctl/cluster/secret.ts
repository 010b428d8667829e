/**
 * The commands for the credentials with which a new node joins: single-use join tokens, and the cluster secret.
 *
 * @module
 */
import type { SECRET_RESPONSE } from "../../../server/members/schemas.ts";
import type { JsonOf } from "../../../server/platform/http/contract.ts";
import type { CliCommand } from "../../framework/command.ts";
import { valueOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { DAY_MS, secondsType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CA_NOT_REPLACED } from "../secret_notes.ts";
import type { CtlSession } from "../session.ts";

const TOKEN_LIFETIME_TYPE = secondsType("TIME", 1000, 7 * DAY_MS);

export const JOIN_TOKEN_COMMAND: CliCommand = ctlCommand({
  path: "ctl token join",
  summary: "Create a token with which one new node joins",
  about: [
    "The token alone goes to standard output. Its bearer gets a copy of all data. " +
    "Unused tokens become invalid with the cluster secret.",
  ],
  examples: { "pgraft ctl token join": "Make a token for pgraft init --join" },
  options: {
    expires: valueOption(TOKEN_LIFETIME_TYPE, "How long the token is valid; else an hour"),
  },
  run: async ({ options }, session) => {
    const { expires } = options;
    const body = await session.client.call("POST /v1/join-tokens", {
      body: expires === null ? {} : { expires_in_ms: expires },
    });
    await session.print(body, body.token);
    const expiry = new Date(body.expires_at_ms).toISOString();
    await session.note(
      `Give it to sudo pgraft init --join on the new machine, with --replace NAME for a dead node; it works once, until ${expiry}`,
    );
  },
});

function printSecret(session: CtlSession, response: JsonOf<typeof SECRET_RESPONSE>): Promise<void> {
  return session.print(response, escapeLine(response.secret));
}

export const SECRET_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl token secret",
    summary: "Show or change the secret that lets new nodes into the cluster",
    examples: { "pgraft ctl token secret show": "Print it" },
  },
  ctlCommand({
    path: "ctl token secret show",
    summary: "Print the secret that a node needs to join",
    examples: { "pgraft ctl token secret show > secret": "Make the secret_file of a new node" },
    run: async (_call, session) => printSecret(session, await session.client.call("GET /v1/secret")),
  }),
  ctlCommand({
    path: "ctl token secret rotate",
    summary: "Give the cluster another secret, and print it",
    about: [
      "Nodes can no longer join with the old secret. Members do not need it: no connection ends and no write waits. " +
      "Write the new one into the secret_file of nodes that may have to join again with an empty disk.",
    ],
    examples: { "pgraft ctl token secret rotate": "Change it" },
    run: async (_call, session) => {
      await printSecret(session, await session.client.call("POST /v1/secret"));
      await session.note(CA_NOT_REPLACED);
    },
  }),
];
