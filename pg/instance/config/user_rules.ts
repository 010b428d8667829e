/**
 * Tracks which of the user's pg_hba rules may be applied. A new set replaces the previous one only after PostgreSQL has
 * accepted all of it. The first matching rule wins, so skipping an invalid rule could grant access by accident.
 *
 * @module
 */
import { join } from "node:path";
import { readTextFileIfExists } from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../cluster/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { writeDurably } from "../host/disk.ts";
import { checkHbaRules } from "./auth_checks.ts";
import { isMap, isOneLine } from "./hba.ts";
import { templateDataDir } from "./trial_start.ts";

/** Stores the last rule set that PostgreSQL accepted. */
const ACCEPTED_FILE = "hba_rules.json";

/** A complete, ordered set of pg_hba rules. */
export interface HbaRuleSet {
  /** The version of the cluster's configuration that has these rules; 0 for the node's own file. */
  readonly version: number;
  readonly rules: readonly NamedHbaRule[];
}

/** Why PostgreSQL rejects the user's pg_hba rules. */
export interface RulesFault {
  readonly why: string;
  /** Whether no client can log in, because there are no earlier rules to fall back to. */
  readonly blocksAllClients: boolean;
}

/** The validation state of the user's rules. */
export interface UserRules {
  /** The configured rules. */
  readonly wanted: HbaRuleSet;
  /** The last set that PostgreSQL accepted; null for none. */
  readonly accepted: HbaRuleSet | null;
  /** Why the configured rules were rejected; null if they are valid or unchecked. */
  readonly fault: RulesFault | null;
}

/** The content of `ACCEPTED_FILE`. Another major version may reject the same rules. */
interface StoredRules extends HbaRuleSet {
  readonly major: number;
}

/** Validates the user's rules, and keeps the last accepted set across restarts. */
export class UserRuleStore {
  readonly #path: string;
  #state: UserRules;

  constructor(private readonly data: DataDir) {
    this.#path = join(data.runDir, ACCEPTED_FILE);
    this.#state = { wanted: { version: 0, rules: data.options.hbaRules }, accepted: null, fault: null };
  }

  get state(): UserRules {
    return this.#state;
  }

  /** Restores the last accepted set, unless another major version of PostgreSQL has validated it. */
  async load(): Promise<void> {
    const text = await readTextFileIfExists(this.#path);
    if (text === null) return;
    const stored: StoredRules | null = JSON.parse(text);
    if (stored?.major === this.data.options.binaries.major) this.#state = { ...this.#state, accepted: stored };
  }

  /** Records newly configured rules. The accepted set and the fault remain until the next `validate()`. */
  setWanted(wanted: HbaRuleSet): void {
    this.#state = { ...this.#state, wanted };
  }

  /** Checks the wanted rules. If they are valid, they durably become the accepted ones, and null is returned. */
  async validate(templateDir?: string): Promise<RulesFault | null> {
    const { wanted, accepted } = this.#state;
    const isUnchanged = JSON.stringify(accepted?.rules) === JSON.stringify(wanted.rules);
    const why = isUnchanged ? null : await this.check(wanted.rules, templateDir);
    if (why !== null) {
      const fault = { why: `PostgreSQL rejected the pg_hba rules: ${why}`, blocksAllClients: accepted === null };
      this.#state = { ...this.#state, fault };
      return fault;
    }

    this.#state = { ...this.#state, fault: null };
    const isAlreadyStored = isUnchanged && accepted?.version === wanted.version;
    if (isAlreadyStored) return null;

    const stored: StoredRules = { ...wanted, major: this.data.options.binaries.major };
    await writeDurably(this.#path, `${JSON.stringify(stored)}\n`);
    this.#state = { ...this.#state, accepted: wanted };
    return null;
  }

  /** Returns why PostgreSQL would reject the rules, or null. An existing data directory as template saves an initdb. */
  async check(rules: readonly NamedHbaRule[], templateDir = this.data.path): Promise<string | null> {
    const { runDir, path } = this.data;
    const { binaries } = this.data.options;
    const setup = { binaries, runDir, templateDir: await templateDataDir(templateDir, binaries) };
    const faults = await checkHbaRules(setup, rules, path);
    if (faults.length === 0) return null;
    return faults.map(({ name, why }) => name === null ? why : `the rule "${name}" is invalid: ${why}`).join("; ");
  }
}

/**
 * The user's rules for a server that admits clients. A new primary must not wait for validation, so without an accepted
 * set, unchecked rules are written as they are.
 */
export function rulesToOpen({ accepted, fault, wanted }: UserRules): readonly NamedHbaRule[] {
  if (accepted !== null) return accepted.rules;
  // With invalid rules and no earlier set to fall back on, no client is admitted.
  const areKnownInvalid = fault !== null || !wanted.rules.every(isOneLine);
  if (areKnownInvalid) return [];
  // Omit unchecked maps: one invalid map makes PostgreSQL ignore them all, which would lock the agent out.
  return wanted.rules.filter((rule) => !isMap(rule));
}
