/**
 * The routes that create, list and revoke named API tokens.
 *
 * @module
 */
import { Problem } from "./http/problem.ts";
import { bindRoutes, type Route } from "./http/route.ts";
import { PLATFORM_API, type TokenJson } from "./http/schemas.ts";
import type { LocalNode } from "./local_node.ts";
import { generateApiToken, isTokenName, type NamedToken, TOKENS } from "./tokens.ts";

/** A token's secret is returned once, by the route that creates it. It is never stored. */
export function tokenRoutes(node: LocalNode): Route[] {
  return bindRoutes(PLATFORM_API, {
    "POST /v1/tokens": async ({ body }, { deadline }) => {
      const { name, permission, prefix = "" } = body;
      if (!isTokenName(name)) {
        throw new Problem(
          "bad_request",
          "name: must be 1 to 63 letters, digits, dots and hyphens, and begin with a letter or digit",
        );
      }
      if (prefix !== "" && permission !== "keys") {
        throw new Problem("bad_request", "prefix: requires the keys permission");
      }

      const { secret, token } = generateApiToken({ name, right: permission, prefix }, body.expires_in_ms);
      const result = await node.proposer.proposeStep(TOKENS, { type: "create", token }, deadline);
      if (result.kind === "refused") throw new Problem("conflict", result.why);
      return { ...tokenToJson(token), token: secret };
    },
    "GET /v1/tokens": async () => {
      const table = await node.read(() => node.state(TOKENS));
      return { tokens: [...table.values()].map(tokenToJson) };
    },
    "DELETE /v1/tokens/:name": async ({ name }, call) => {
      const result = await node.proposer.proposeOnce(TOKENS, { type: "revoke", name }, call);
      if (result.kind === "done") return { name, revoked: true };
      throw new Problem("not_found", `Token "${name}" does not exist`);
    },
  });
}

function tokenToJson({ name, right: permission, prefix, createdAtMs, expiresAtMs }: NamedToken): TokenJson {
  return { name, permission, prefix, created_at_ms: createdAtMs, expires_at_ms: expiresAtMs };
}
