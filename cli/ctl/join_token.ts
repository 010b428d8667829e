import { JOIN_TOKEN_RESPONSE } from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { valueOption } from "../options.ts";
import { secondsType } from "../text_types.ts";
import { ctlCommand, printNote, printResult } from "./session.ts";

const MIN_LIFE_MS = 1000;
const MAX_LIFE_MS = 7 * 86_400_000;

/** `pgraft ctl join-token`. */
export const JOIN_TOKEN_COMMAND: CliCommand = ctlCommand({
  path: "ctl join-token",
  summary: "Create a token with which one new node joins",
  about: [
    "The token alone goes to standard output. Its bearer gets a copy of all data. " +
    "Removing a member and pgraft ctl secret rotate revoke all unused tokens.",
  ],
  examples: [{
    line: "pgraft ctl join-token",
    does: "Make a token for pgraft init --join",
  }],
  options: {
    expires: valueOption(secondsType("TIME", MIN_LIFE_MS, MAX_LIFE_MS), {
      help: "How long the token is valid; else an hour",
    }),
  },
  args: {},
  run: async ({ options: { expires } }, session) => {
    const body = await session.client.call(JOIN_TOKEN_RESPONSE, {
      method: "POST",
      path: "/v1/join-tokens",
      body: expires === null ? {} : { expires_in_ms: expires },
      isIdempotent: true,
    });
    await printResult(session, body, body.token);
    const end = new Date(body.expires_at_ms).toISOString();
    await printNote(
      session,
      `Give it to sudo pgraft init --join on the new machine; it works once, until ${end}`,
    );
    return EXIT.ok;
  },
});
