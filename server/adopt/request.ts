/**
 * The inputs of an adoption's dry run: the operator's options, and what the members have reported.
 *
 * @module
 */
import type { SettingTexts } from "../platform/config/setting_texts.ts";
import type { AdoptionMember, SourceReport } from "./messages.ts";

/** The options of `pgraft adopt`. */
export interface AdoptionRequest {
  /** A remote source's libpq keywords, and the other hosts that replicate it. Null if the source is on this machine. */
  readonly from: { readonly connection: SettingTexts; readonly standbys: readonly string[] } | null;
  readonly patroniService: string | null;
  readonly password: string | null;
  /** The configuration directory. */
  readonly directory: string;
  /** The settings from the command line. They apply to all nodes. */
  readonly overrides: SettingTexts;
  /** The names of the risky differences that the operator accepts. */
  readonly accepted: readonly string[];
  /** Returns this machine's address, and may prompt for it. Not called for Patroni, which knows the address. */
  address(): Promise<string>;
  /** The ID of the existing attempt, when the checks are repeated before its cut-over. */
  readonly attempt?: string;
}

/** A future member, with its node ID and what it has reported about the source. */
export type InspectedMember = SourceReport & AdoptionMember & { readonly id: number };
