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
  summary: "Create a single-use join token for a new node",
  about: [
    "Only the token is written to standard output. Anyone who has the token can obtain a copy of all data. " +
    "Invalidating the cluster secret also invalidates unused tokens.",
  ],
  examples: { "pgraft ctl token join": "Create a token for pgraft init --join" },
  options: {
    expires: valueOption(TOKEN_LIFETIME_TYPE, "How long the token is valid; by default 1 hour"),
  },
  run: async ({ options }, session) => {
    const { expires } = options;
    const body = await session.client.call("POST /v1/join-tokens", {
      body: expires === null ? {} : { expires_in_ms: expires },
    });
    await session.print(body, body.token);
    const expiry = new Date(body.expires_at_ms).toISOString();
    await session.note(
      "Use this token with sudo pgraft init --join on the new host. Add --replace NAME to replace a failed node. " +
        `The token can be used once and expires at ${expiry}`,
    );
  },
});

function printSecret(session: CtlSession, response: JsonOf<typeof SECRET_RESPONSE>): Promise<void> {
  return session.print(response, escapeLine(response.secret));
}

export const SECRET_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl token secret",
    summary: "Show or rotate the cluster secret, which new nodes use to join",
    examples: { "pgraft ctl token secret show": "Print the cluster secret" },
  },
  ctlCommand({
    path: "ctl token secret show",
    summary: "Print the secret that a node needs to join",
    examples: { "pgraft ctl token secret show > secret": "Create the secret_file for a new node" },
    run: async (_call, session) => printSecret(session, await session.client.call("GET /v1/secret")),
  }),
  ctlCommand({
    path: "ctl token secret rotate",
    summary: "Generate and print a new cluster secret",
    about: [
      "Nodes can no longer join with the old secret. Existing nodes, connections and writes are not affected. " +
      "Update the secret_file of any node that may have to rejoin with an empty disk.",
    ],
    examples: { "pgraft ctl token secret rotate": "Rotate the cluster secret" },
    run: async (_call, session) => {
      await printSecret(session, await session.client.call("POST /v1/secret"));
      await session.note(CA_NOT_REPLACED);
    },
  }),
];
