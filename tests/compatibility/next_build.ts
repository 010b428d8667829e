/**
 * A build with one more feature level, which has one of each thing that a level can bring.
 *
 * @module
 */
import { join } from "node:path";
import manifest from "../../deno.json" with { type: "json" };
import { NEWEST_LEVEL } from "../../server/platform/state/level.ts";
import { type Edit, patchedFiles } from "../sim/mutations/patch.ts";

export const NEXT = {
  level: NEWEST_LEVEL.level + 1,
  version: "99.0.0",
  /** A setting of the cluster. */
  setting: "node.later",
  /** The command that creates a token of this name is a new one. */
  token: "later",
  /** At the new level, the reducer gives every new token this expiry. */
  expiresAtMs: Date.UTC(2100, 0),
} as const;

const EDITS: readonly Edit[] = [
  { file: "deno.json", old: `"version": "${manifest.version}"`, new: `"version": "${NEXT.version}"` },
  {
    file: "server/platform/state/level.ts",
    old: `{ level: ${NEWEST_LEVEL.level}, since: "${NEWEST_LEVEL.since}" }`,
    new: `{ level: ${NEXT.level}, since: "${NEXT.version}" }`,
  },
  {
    file: "server/platform/tokens.ts",
    old: `apply: (table, command) => command.type === "create" ? create(table, command.token)`,
    new: `levelOf: (command) => command.type === "create" && command.token.name === "${NEXT.token}" ? ${NEXT.level} : 1,
      apply: (table, command, { machine }) => command.type === "create"
        ? create(table, { ...command.token, ...machine.level >= ${NEXT.level} && { expiresAtMs: ${NEXT.expiresAtMs} } })`,
  },
  {
    file: "server/platform/config/settings.ts",
    old: "nice: defineSetting({",
    new: `later: defineSetting(
      { key: "later", type: BOOLEAN_TYPE, default: "false", isShared: true, level: ${NEXT.level}, help: "Nothing" },
    ),
    nice: defineSetting({`,
  },
  {
    file: "server/node.ts",
    old: "REPLICATED_LOG, ];",
    new: `REPLICATED_LOG, { ...LOST_SITE, id: 100, name: "later", level: ${NEXT.level} }];`,
  },
];

/** The files that differ in that build, by their paths. */
export function nextBuildFiles(root: string): Promise<Map<string, string>> {
  return patchedFiles({ name: "next_build", edits: EDITS }, (file) => Deno.readTextFile(join(root, file)));
}
