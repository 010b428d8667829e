/**
 * `ctl token`: manages the bearer tokens with which callers authenticate to the API over TCP.
 *
 * @module
 */
import { isoTime } from "../../../base/mod.ts";
import { PERMISSIONS } from "../../../server/platform/http/contract.ts";
import type { TokenJson } from "../../../server/platform/http/schemas.ts";
import { caPinOf, formatRouterToken } from "../../../server/router/standalone/token.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { requiredArgument, requiredOption, valueOption } from "../../framework/options.ts";
import { createPaint, escapeLine } from "../../framework/text.ts";
import { choiceType, DAY_MS, secondsType, textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags } from "../options.ts";
import type { DraftBody } from "../request.ts";
import { countOf, routerTableLines } from "../router_format.ts";
import type { CtlSession } from "../session.ts";
import type { TableCell } from "../table.ts";

const MIN_TOKEN_LIFE_MS = 1000;
const MAX_TOKEN_LIFE_MS = 100 * 365 * DAY_MS;
const TOKEN_COLUMNS = ["NAME", "PERMISSION", "CREATED", "EXPIRES"];

const TOKEN_NAME = requiredArgument(textType("NAME"), "The token's name: letters, digits, dots and hyphens");

const EXPIRES_OPTION = valueOption(
  secondsType("TIME", MIN_TOKEN_LIFE_MS, MAX_TOKEN_LIFE_MS),
  "How long the token is valid, such as 90d; by default until it is revoked",
);

/** Formats when a token expires, in red if it is no longer valid. */
function expiryCell(token: TokenJson): TableCell {
  const expiry = isoTime(token.expires_at_ms);
  if (expiry === null) return "never";
  // A browser's token stays in the table after its revocation, so that its link can't be used again.
  // It is marked by a lifetime of zero.
  const isRevoked = token.expires_at_ms === token.created_at_ms;
  if (isRevoked) return { text: "revoked", style: "red" };
  const hasExpired = Date.parse(expiry) <= Date.now();
  return hasExpired ? { text: `${expiry} (expired)`, style: "red" } : expiry;
}

/** One line, because `router init` would read a second pasted line as its token. */
const SET_UP_ROUTER = "sudo pgraft router init && sudo systemctl enable --now pgraft-router";

async function listTokens(session: CtlSession): Outcome {
  const body = await session.client.call("GET /v1/tokens");
  const rows = body.tokens.map((token) => [
    token.name,
    token.prefix === "" ? token.permission : `${token.permission} ${JSON.stringify(token.prefix)}`,
    isoTime(token.created_at_ms) ?? "-",
    expiryCell(token),
  ]);
  await session.printTable(body, TOKEN_COLUMNS, rows);
}

async function createRouterToken(session: CtlSession, name: string, lifetimeMs: number | null): Outcome {
  const { client } = session;
  const [{ members }, { scheme, certificate }] = await Promise.all([client.cluster(), client.call("GET /v1/ca")]);
  const apis = members.filter(({ kind, api }) => kind === "database" && api !== "").map(({ api }) =>
    `${scheme}://${api}`
  );

  const body: DraftBody<"POST /v1/tokens"> = { name, permission: "route" };
  if (lifetimeMs !== null) body.expires_in_ms = lifetimeMs;
  const response = await client.call("POST /v1/tokens", { body }, "pgraft ctl token list");
  const token = formatRouterToken({ apiToken: response.token, caPin: certificate && caPinOf(certificate), apis });

  await session.print({ ...response, token }, escapeLine(token));
  await session.note("The token will not be shown again. Paste it at the prompt of this command");
  await session.note(`On the application's host, run: ${SET_UP_ROUTER}`);
}

/**
 * Names the routers whose sessions a revocation would terminate; empty if the token has none. Null if the node is too
 * old to know.
 */
async function routerImpactLines({ client }: CtlSession, name: string): Promise<string[] | null> {
  const { routers } = await client.cluster();
  if (!routers) return null;
  const totals = routers.tokens.find((token) => token.name === name);
  if (!totals) return [];

  const listed = routers.standalone.filter(({ token, lost_ms }) => token === name && lost_ms === null);
  const lines = [
    `Token ${name} is in use by ${countOf(totals.routers, "router")}. ` +
    "Revoking it terminates their sessions, and they reject new clients until they have another token.",
    ...routerTableLines(listed, createPaint(false)).map((line) => `  ${line}`),
  ];
  if (totals.unlisted > 0) lines.push(`  and ${totals.unlisted} more`);
  return lines;
}

async function revokeToken(session: CtlSession, name: string, flags: ConfirmFlags): Outcome {
  // With --yes, the revocation of a leaked token depends on no other request.
  const impact = flags.yes && !flags.dryRun ? [] : await routerImpactLines(session, name);
  if (flags.dryRun) {
    const { tokens } = await session.client.call("GET /v1/tokens");
    if (!tokens.some((token) => token.name === name)) throw commandFailure(`Token "${name}" does not exist`);
    if (impact === null) {
      return await session.printDryRun(["The node's version cannot tell which routers use a token."]);
    }
    return await session.printDryRun(impact.length > 0 ? impact : [`No router is known to use token ${name}.`]);
  }
  if (impact !== null && impact.length > 0) await session.confirm(flags, impact);

  const body = await session.client.call("DELETE /v1/tokens/:name", { name });
  await session.printSuccess(body, `Token ${name} was revoked`);
}

export const TOKEN_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl token",
    summary: "Manage API tokens, join tokens and the cluster secret",
    examples: { "pgraft ctl token list": "List all API tokens" },
  },
  ctlCommand({
    path: "ctl token create",
    summary: "Create a token for API access over TCP",
    about: [
      "Only the token is written to standard output. It cannot be shown again, because the cluster stores only " +
      "its hash. The token is valid on every node, with --token-file or in an Authorization: Bearer header. Its " +
      "name appears in the audit log and the configuration history.",
      "The operate permission includes read, and administer includes both. The keys permission allows " +
      "applications to use only the key-value store. The route permission is only for pgraft router.",
    ],
    examples: {
      "(umask 077; pgraft ctl token create deploy --permission operate > deploy.token)":
        "Save a token to a file that only you can read",
      "pgraft ctl token create grafana --permission read --expires 90d": "Create a token that expires",
    },
    options: {
      permission: requiredOption(
        choiceType("PERMISSION", PERMISSIONS),
        "The token's permission: read, operate, administer, keys or route",
      ),
      prefix: valueOption(textType("TEXT"), "With --permission keys: allow only keys with this prefix"),
      expires: EXPIRES_OPTION,
    },
    args: { name: TOKEN_NAME },
    run: async ({ options, args }, session) => {
      const { permission, prefix, expires } = options;
      const { name } = args;
      const body: DraftBody<"POST /v1/tokens"> = { name, permission };
      if (prefix !== null) body.prefix = prefix;
      if (expires !== null) body.expires_in_ms = expires;

      const response = await session.client.call("POST /v1/tokens", { body }, "pgraft ctl token list");
      await session.print(response, response.token);

      const expiry = isoTime(response.expires_at_ms);
      const until = expiry === null ? "until it is revoked" : `until ${expiry}`;
      await session.note(`Token ${name} has the ${permission} permission ${until}. The token will not be shown again`);
    },
  }),
  ctlCommand({
    path: "ctl token router",
    summary: "Create a token that sets up a router on an application's host",
    about: [
      "Only the token is written to standard output, and pgraft router init reads it from standard input.",
      "The token contains the nodes' addresses and the fingerprint of their CA. It has only the route permission, " +
      "and any number of hosts can use it. Revoking it terminates the sessions of their routers.",
    ],
    examples: { "pgraft ctl token router web": "Create a token for the web servers" },
    options: { expires: EXPIRES_OPTION },
    args: { name: TOKEN_NAME },
    run: ({ options, args }, session) => createRouterToken(session, args.name, options.expires),
  }),
  ctlCommand({
    path: "ctl token list",
    aliases: ["ctl token ls"],
    summary: "List API tokens with their permissions and expiration times",
    about: ["Tokens from api.token_file are not listed."],
    examples: { "pgraft ctl token list": "List all API tokens" },
    run: (_call, session) => listTokens(session),
  }),
  ctlCommand({
    path: "ctl token revoke",
    aliases: ["ctl token rm"],
    summary: "Revoke a token on all nodes",
    about: ["If standalone routers use the token, this command lists them and asks for confirmation."],
    examples: {
      "pgraft ctl token revoke deploy": "Revoke the token named deploy",
      "pgraft ctl token revoke web --dry-run": "List the routers that still use the token named web",
    },
    options: CONFIRM_OPTIONS,
    args: { name: TOKEN_NAME },
    run: ({ options, args }, session) => revokeToken(session, args.name, options),
  }),
];
