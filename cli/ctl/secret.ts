import { SECRET_RESPONSE } from "../../server/schemas/mod.ts";
import { type CliCommand, type CommandGroup, defineGroup } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { escapeLine } from "../style.ts";
import { ctlCommand, type CtlSession, printResult } from "./session.ts";

async function printSecret(
  session: CtlSession,
  method: "GET" | "POST",
): Promise<number> {
  const answer = await session.client.call(SECRET_RESPONSE, {
    method,
    path: "/v1/secret",
    ...(method === "POST" ? { body: {} } : {}),
    isIdempotent: method === "GET",
  });
  await printResult(session, answer, escapeLine(answer.secret));
  return EXIT.ok;
}

/** `pgraft ctl secret`. */
export const SECRET_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "ctl secret",
    summary: "Show or change the secret that lets new nodes into the cluster",
    examples: [{ line: "pgraft ctl secret show", does: "Print it" }],
    options: {},
  }),
  ctlCommand({
    path: "ctl secret show",
    summary: "Print the secret that a node needs to join",
    examples: [{
      line: "pgraft ctl secret show > secret",
      does: "Make the secret_file of a new node",
    }],
    options: {},
    args: {},
    run: (_call, session) => printSecret(session, "GET"),
  }),
  ctlCommand({
    path: "ctl secret rotate",
    summary: "Give the cluster another secret, and print it",
    about: [
      "Nodes can no longer join with the old secret. Members do not need it: no connection ends and no write waits. " +
      "Write the new one into the secret_file of nodes that may have to join again with an empty disk.",
    ],
    examples: [{ line: "pgraft ctl secret rotate", does: "Change it" }],
    options: {},
    args: {},
    run: (_call, session) => printSecret(session, "POST"),
  }),
];
