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

function* checkIdentMaps(hba: readonly NamedHbaRule[]): Drafts {
  for (const { name } of hba.filter(({ rule }) => rule.startsWith(EVERYBODY_MAP))) {
    yield {
      severity: "warning",
      code: "hba_trust",
      title: `the rule ${name} is unsafe`,
      text: "It lets every user of a member's machine in as the superuser",
      command: `pgraft ctl hba remove ${quoteShellWord(name)}`,
    };
  }
}

function* checkAnyClientAdmitted(rules: readonly ParsedHbaRule[]): Drafts {
  if (rules.every(({ method }) => method === "reject")) {
    yield {
      severity: "warning",
      code: "hba_closed",
      title: "clients can't log in",
      text: "No rule lets a client in over TCP",
      command: `pgraft ctl hba add NAME ${RULE_TEMPLATE}`,
    };
  }
}

/** Reports rules that an earlier one shadows, and among the others those with an unsafe authentication method. */
function* checkEachRule(rules: ReturnType<typeof parseNamedHba>): Drafts {
  for (const [index, rule] of rules.entries()) {
    const { name, type, address, method } = rule;
    const earlier = rules.slice(0, index).find((other) => hidesRule(other, rule));
    const unsafe = `the rule ${name} is unsafe`;
    const replace = `pgraft ctl config set ${quoteShellWord(`hba.${name}`)}=${RULE_TEMPLATE}`;
    if (earlier) {
      yield {
        severity: "warning",
        code: "hba_unused",
        title: `the rule ${name} never applies`,
        text: `${earlier.name} comes first and matches all its clients`,
        command: `pgraft ctl hba remove ${quoteShellWord(name)}`,
      };
    } else if (method === "trust" && isLocalAddress(address)) {
      yield {
        severity: "warning",
        code: "hba_trust",
        title: unsafe,
        text: "It lets every user of a member's machine in without a password",
        command: replace,
      };
    } else if (method === "trust") {
      yield {
        severity: "problem",
        code: "hba_trust",
        title: unsafe,
        text: "It lets other machines in without a password",
        command: replace,
      };
    } else if (method === "password" && type !== "hostssl") {
      yield {
        severity: "warning",
        code: "hba_password",
        title: unsafe,
        text: "It has passwords sent in clear text",
        command: replace,
      };
    }
  }
}

function isLocalAddress(address: HbaAddress): boolean {
  if (address.kind !== "network") return address.kind === "samehost";
  const { address: bytes, mask } = address;
  // The prefix of 127.0.0.0/8, or of ::1/128.
  const loopback = bytes.length === 4 ? [127] : [...new Uint8Array(15), 1];
  return loopback.every((byte, index) => bytes[index] === byte && mask[index] === 255);
}
