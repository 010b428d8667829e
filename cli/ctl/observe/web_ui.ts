/**
 * `ctl ui`: creates a single-use link that signs a browser in to the web UI.
 *
 * @module
 */
import { WEB_UI_PERMISSIONS } from "../../../server/api/web_ui_schemas.ts";
import { WEB_UI_URL_TYPE } from "../../../server/platform/config/sections/value_types.ts";
import type { CliCommand } from "../../framework/command.ts";
import type { Io } from "../../framework/io.ts";
import { optionWithDefault, valueOption } from "../../framework/options.ts";
import { choiceType, textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";

/** Names the browser's token after the first alphanumeric part of the user's login: `ann` for `ann.lee`. */
function defaultLinkName({ env }: Io): string {
  const login = env["SUDO_USER"] ?? env["USER"];
  return login?.match(/[a-z\d]{1,40}/i)?.[0] ?? "operator";
}

/** Points a link at another address. Its fragment carries the credential, and is kept. */
function withBaseUrl(link: string, baseUrl: string): string {
  return baseUrl.replace(/\/?$/, "/ui") + new URL(link).hash;
}

export const WEB_UI_COMMAND: CliCommand = ctlCommand({
  path: "ctl ui",
  summary: "Print a sign-in link for the web UI",
  about: [
    "The link can be used once and expires after 10 minutes. The browser stays signed in for 12 hours, or for " +
    "7 days with the read permission. Use pgraft ctl token list to see its token, and pgraft ctl token revoke " +
    "to sign it out.",
  ],
  examples: {
    "pgraft ctl ui": "Create a link with the administer permission",
    "pgraft ctl ui --permission read --url https://localhost:8008": "Create a read-only link for an SSH tunnel",
  },
  options: {
    permission: optionWithDefault(
      choiceType("PERMISSION", WEB_UI_PERMISSIONS),
      "administer",
      "read, operate or administer",
    ),
    name: valueOption(textType("NAME"), "The name recorded as the author of changes; by default your login name"),
    url: valueOption(WEB_UI_URL_TYPE, "The base URL of the web UI, if different from the node's address"),
  },
  run: async ({ options }, session) => {
    const link = await session.client.call("POST /v1/ui/links", {
      body: { name: options.name ?? defaultLinkName(session.io), permission: options.permission },
    });
    const url = options.url === null ? link.url : withBaseUrl(link.url, options.url);
    await session.print({ ...link, url }, url);
    await session.note(
      `The link can be used once and expires in 10 minutes. To revoke access: pgraft ctl token revoke ${link.name}`,
    );
  },
});
