import type { NamedHbaRule } from "../cluster/mod.ts";

/** A whole set of pg_hba rules. */
export interface HbaRuleSet {
  /** The version of the cluster's configuration that has these rules; 0 for the node's own file. */
  readonly version: number;
  readonly rules: readonly NamedHbaRule[];
}

/** The result of one login over TCP. */
export type LoginCheck =
  | { readonly kind: "ok" }
  /** All connection slots for clients are taken. */
  | { readonly kind: "full" }
  | { readonly kind: "refused"; readonly why: string };

/** Why PostgreSQL does not take the users' rules for pg_hba. */
export interface RulesFault {
  readonly why: string;
  /** Whether no client can log in, because there are no earlier rules to fall back to. */
  readonly isShut: boolean;
}

/** The users' rules for pg_hba. */
export interface UserRules {
  /** The configured rules. */
  wanted: HbaRuleSet;
  /** The last set that PostgreSQL accepted; null for none. */
  accepted: HbaRuleSet | null;
  /** Why the configured rules were rejected; null if they are valid or unchecked. */
  fault: RulesFault | null;
}

/** The part of an instance that decides and checks whether clients can log in. */
export interface ClientAccess {
  /** Sets the pg_hba rules that shall be in force. They replace accepted rules only after `validateWantedRules`. */
  wantRules(rules: HbaRuleSet): Promise<void>;
  /**
   * Has PostgreSQL parse the wanted rules. An accepted set is stored durably, and the next `render` writes it. If
   * PostgreSQL refuses one rule, the previous set stays in force.
   */
  validateWantedRules(): Promise<RulesFault | null>;
  /** Returns the newest set that PostgreSQL accepted, or null. */
  acceptedRules(): Promise<HbaRuleSet | null>;
  /** Returns why PostgreSQL would refuse the rules, or null. Needs no running server. */
  checkRules(rules: readonly NamedHbaRule[]): Promise<string | null>;
  /** Returns the first error in `pg_hba_file_rules`, or null. */
  findRulesFault(
    options: { readonly timeoutMs: number },
  ): Promise<string | null>;
  /** On a primary: creates or repairs the role of `checkLogin`, and returns its new password. */
  resetLoginCheckRole(): Promise<string>;
  /** Logs in as a client does: over TCP, with a password, without any privilege. */
  checkLogin(password: string): Promise<LoginCheck>;
}
