/**
 * The doctor's rule for pg_hba entries that are unsafe or never match. An entry may contain a password, so findings
 * give only its name.
 *
 * @module
 */
import { quoteShellWord } from "../../../../base/mod.ts";
import type { NamedHbaRule } from "../../../../pg/cluster/mod.ts";
import { EVERYBODY_MAP } from "../../../../pg/instance/mod.ts";
import { type HbaAddress, hidesRule, type ParsedHbaRule, parseNamedHba } from "../../../../pg/protocol/mod.ts";
import type { Facts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";

const RULE_TEMPLATE = "'host DATABASE USER NETWORK scram-sha-256'";
/** The fixed bytes of 127.0.0.0/8 and of ::1/128. */
const IPV4_LOOPBACK_PREFIX = [127];
const IPV6_LOOPBACK_PREFIX = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];

export const HBA_RULES: readonly Rule[] = [
  { check: "hba", cluster: checkHbaRules },
];

function* checkHbaRules({ doctor }: Facts): Drafts {
  if (!doctor?.hba) return;
  yield* checkIdentMaps(doctor.hba);

  const rules = parseNamedHba(doctor.hba);
  yield* checkAnyClientAdmitted(rules);
  yield* checkEachRule(rules);
}

/** Reports ident map entries that map every OS user to the superuser. They are stored among the pg_hba rules. */
function* checkIdentMaps(hba: readonly NamedHbaRule[]): Drafts {
  for (const { name } of hba.filter(({ rule }) => rule.startsWith(EVERYBODY_MAP))) {
    yield {
      severity: "warning",
      code: "hba_trust",
      title: `the pg_hba rule ${name} is unsafe`,
      text: "The rule allows any OS user on a node's host to log in as the superuser",
      command: `pgraft ctl config hba remove ${quoteShellWord(name)}`,
    };
  }
}

function* checkAnyClientAdmitted(rules: readonly ParsedHbaRule[]): Drafts {
  if (rules.every(({ method }) => method === "reject")) {
    yield {
      severity: "warning",
      code: "hba_no_clients",
      title: "clients cannot log in",
      text: "No pg_hba rule allows TCP connections",
      command: `pgraft ctl config hba add NAME ${RULE_TEMPLATE}`,
    };
  }
}

/** Reports rules that an earlier one shadows, and among the others those with an unsafe authentication method. */
function* checkEachRule(rules: ReturnType<typeof parseNamedHba>): Drafts {
  for (const [index, rule] of rules.entries()) {
    const { name, type, address, method } = rule;
    const shadowing = rules.slice(0, index).find((other) => hidesRule(other, rule));
    const unsafeTitle = `the pg_hba rule ${name} is unsafe`;
    const replaceCommand = `pgraft ctl config set ${quoteShellWord(`hba.${name}`)}=${RULE_TEMPLATE}`;
    if (shadowing) {
      yield {
        severity: "warning",
        code: "hba_unused",
        title: `the pg_hba rule ${name} never applies`,
        text: `The earlier rule ${shadowing.name} matches all of its connections`,
        command: `pgraft ctl config hba remove ${quoteShellWord(name)}`,
      };
    } else if (method === "trust" && isLocalAddress(address)) {
      yield {
        severity: "warning",
        code: "hba_trust",
        title: unsafeTitle,
        text: "The rule allows any OS user on a node's host to log in without a password",
        command: replaceCommand,
      };
    } else if (method === "trust") {
      yield {
        severity: "problem",
        code: "hba_trust",
        title: unsafeTitle,
        text: "The rule allows remote hosts to log in without a password",
        command: replaceCommand,
      };
    } else if (method === "password" && type !== "hostssl") {
      yield {
        severity: "warning",
        code: "hba_password",
        title: unsafeTitle,
        text: "The rule allows passwords to be sent in clear text",
        command: replaceCommand,
      };
    }
  }
}

/** Whether an address matches only clients on the server's own machine. */
function isLocalAddress(address: HbaAddress): boolean {
  if (address.kind !== "network") return address.kind === "samehost";
  const bytes = address.address;
  const loopback = bytes.length === 4 ? IPV4_LOOPBACK_PREFIX : IPV6_LOOPBACK_PREFIX;
  // The mask must cover the whole prefix, or the network would include other addresses too.
  return loopback.every((byte, index) => bytes[index] === byte && address.mask[index] === 0xff);
}
