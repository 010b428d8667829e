/**
 * The contracts for signing in to the web UI. An administrator creates a single-use link, and the browser exchanges the
 * link's secret for a session token.
 *
 * @module
 */
import * as v from "valibot";
import type { Contracts } from "../platform/http/contract.ts";
import { described, responseSchema } from "../platform/http/schemas.ts";

/** The longest name of a link. With a random suffix, it must still be a valid token name. */
const MAX_NAME_CHARS = 40;

/** The permissions that a web UI session can have. */
export const WEB_UI_PERMISSIONS = ["read", "operate", "administer"] as const;

export const WEB_UI_API = {
  "POST /v1/ui/links": {
    access: "administer",
    summary: "Create a single-use sign-in link for the web UI, valid for 10 minutes",
    body: v.strictObject({
      name: v.pipe(v.string(), v.maxLength(MAX_NAME_CHARS)),
      permission: v.picklist(WEB_UI_PERMISSIONS),
    }),
    status: 201,
    response: responseSchema("The link", {
      url: v.string(),
      name: described(v.string(), "The name of the token that the browser will receive"),
    }),
    isIdempotent: true,
    isLocal: true,
  },
  "POST /v1/ui/session": {
    access: "open",
    summary: "Exchange the secret of a sign-in link, sent as a bearer token, for an API token",
    status: 201,
    response: responseSchema("The browser's token", { token: v.string() }),
  },
  "DELETE /v1/ui/session": {
    access: "read",
    summary: "Sign out: revoke the caller's token, if it was created by a sign-in link",
    response: responseSchema("Whether the token was revoked", { revoked: v.boolean() }),
  },
} satisfies Contracts;
