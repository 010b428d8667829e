/**
 * `ctl config webhook`: configures the URL to which the cluster posts notifications. The URL often contains a
 * credential, so only its host is printed.
 *
 * @module
 */
import type { CliCommand } from "../../framework/command.ts";
import { readExactText } from "../../framework/input.ts";
import { requiredArgument, valueOption } from "../../framework/options.ts";
import { compact, escapeLine } from "../../framework/text.ts";
import { FILE_TYPE, textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { waitTimeoutOption } from "../options.ts";
import type { DraftBody } from "../request.ts";

const SHOW_LINE = "pgraft ctl config webhook show";
const WAIT_OPTIONS = { timeout: waitTimeoutOption(1) };

export const WEBHOOK_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl config webhook",
    summary: "Get a message in your chat when the primary changes or something is wrong",
    examples: { [SHOW_LINE]: "See whether messages arrive" },
  },
  ctlCommand({
    path: "ctl config webhook set",
    summary: "Send a test message to a URL, and use it for the whole cluster if that works",
    examples: {
      "pgraft ctl config webhook set https://chat.example.com/hooks/KEY": "Use an incoming webhook of your chat",
    },
    options: {
      secretFile: valueOption(FILE_TYPE, "The file of the signing secret; by default the present secret, or a new one"),
      ...WAIT_OPTIONS,
    },
    args: { url: requiredArgument(textType("URL"), "Where messages are posted; - reads it from standard input") },
    run: async ({ options, args }, session) => {
      const { secretFile } = options;
      const { url } = args;
      const read = async (path: string): Promise<string> => (await readExactText(session.io, path)).trim();
      const body: DraftBody<"PUT /v1/webhook"> = { url: url === "-" ? await read(url) : url };
      if (secretFile) body.secret = await read(secretFile);

      const response = await session.client.call("PUT /v1/webhook", { body }, SHOW_LINE);
      const lines = [`The test message was delivered. From now on, messages go to ${response.host}.`];
      if (!secretFile) lines.push(`A receiver of your own can check their signature with ${response.secret}`);
      await session.printSuccess(response, lines.map(escapeLine));
    },
  }),
  ctlCommand({
    path: "ctl config webhook show",
    summary: "Say whether there is a webhook, and whether it takes its messages",
    examples: { [SHOW_LINE]: "The URL and the secret are not shown" },
    run: async (_call, session) => {
      const response = await session.client.call("GET /v1/webhook");
      const { enabled, host, waiting, dropped, failure } = response;
      if (!enabled) {
        return await session.print(response, "There is no webhook; pgraft ctl config webhook set URL sets one.");
      }
      const lines = compact([
        `Messages go to ${host ?? "a webhook"}. Waiting for delivery: ${waiting}.`,
        failure !== null && `The last delivery failed: ${failure}.`,
        dropped > 0 && `Dropped because too many were waiting: ${dropped}.`,
      ]);
      await session.print(response, lines.map(escapeLine));
    },
  }),
  ctlCommand({
    path: "ctl config webhook test",
    summary: "Have the contacted node send a test message",
    examples: { "pgraft ctl config webhook test": "Check that this machine reaches the webhook" },
    options: WAIT_OPTIONS,
    run: async (_call, session) =>
      await session.printSuccess(await session.client.call("POST /v1/webhook/test"), "The test message was delivered."),
  }),
  ctlCommand({
    path: "ctl config webhook off",
    summary: "Send no more messages, and forget the URL and the secret",
    examples: { "pgraft ctl config webhook off": "Turn it off on all nodes" },
    run: async (_call, session) =>
      await session.printSuccess(await session.client.call("DELETE /v1/webhook", {}, SHOW_LINE), "The webhook is off."),
  }),
];
