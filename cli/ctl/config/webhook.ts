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
    summary: "Manage notifications of primary changes and health problems",
    examples: { [SHOW_LINE]: "Show the delivery status" },
  },
  ctlCommand({
    path: "ctl config webhook set",
    summary: "Test a webhook URL and enable it for the cluster",
    examples: {
      "pgraft ctl config webhook set https://chat.example.com/hooks/KEY": "Use a chat service's incoming webhook",
    },
    options: {
      secretFile: valueOption(
        FILE_TYPE,
        "Read the signing secret from this file; by default the current secret is kept, or one is generated",
      ),
      ...WAIT_OPTIONS,
    },
    args: { url: requiredArgument(textType("URL"), "The webhook URL; - reads it from standard input") },
    run: async ({ options, args }, session) => {
      const { secretFile } = options;
      const { url } = args;
      const read = async (path: string): Promise<string> => (await readExactText(session.io, path)).trim();
      const body: DraftBody<"PUT /v1/webhook"> = { url: url === "-" ? await read(url) : url };
      if (secretFile) body.secret = await read(secretFile);

      const response = await session.client.call("PUT /v1/webhook", { body }, SHOW_LINE);
      const lines = [`The test message was delivered. Notifications will be sent to ${response.host}.`];
      if (!secretFile) lines.push(`Secret for verifying webhook signatures: ${response.secret}`);
      await session.printSuccess(response, lines.map(escapeLine));
    },
  }),
  ctlCommand({
    path: "ctl config webhook show",
    summary: "Show the webhook's delivery status",
    examples: { [SHOW_LINE]: "Show the status, without the URL or the secret" },
    run: async (_call, session) => {
      const response = await session.client.call("GET /v1/webhook");
      const { enabled, host, waiting, dropped, failure } = response;
      if (!enabled) {
        return await session.print(
          response,
          "No webhook is configured. Set one with pgraft ctl config webhook set URL.",
        );
      }
      const lines = compact([
        `Notifications are sent to ${host ?? "a webhook"}. Queued messages: ${waiting}.`,
        failure !== null && `The last delivery failed: ${failure}.`,
        dropped > 0 && `Messages dropped because the queue was full: ${dropped}.`,
      ]);
      await session.print(response, lines.map(escapeLine));
    },
  }),
  ctlCommand({
    path: "ctl config webhook test",
    summary: "Send a test message from the contacted node",
    examples: { "pgraft ctl config webhook test": "Check that the node can reach the webhook" },
    options: WAIT_OPTIONS,
    run: async (_call, session) =>
      await session.printSuccess(await session.client.call("POST /v1/webhook/test"), "The test message was delivered."),
  }),
  ctlCommand({
    path: "ctl config webhook off",
    summary: "Disable the webhook and delete its URL and secret",
    examples: { "pgraft ctl config webhook off": "Disable notifications on all nodes" },
    run: async (_call, session) =>
      await session.printSuccess(
        await session.client.call("DELETE /v1/webhook", {}, SHOW_LINE),
        "The webhook is disabled.",
      ),
  }),
];
