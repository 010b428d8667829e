import {
  type DurationUnit,
  formatByteSize,
  formatDuration,
  formatHostPort,
  type HostPort,
  parseByteSize,
  parsedInRange,
  parseDurationMs,
  parsedValue,
  parseHost,
  parseHostPort,
  type ValueRange,
  type ValueType,
} from "../../../base/mod.ts";

/** The least and the greatest id of a member. */
export const MEMBER_ID_RANGE: ValueRange = { min: 1, max: 1000 };

/** The allowed nice values. */
export const NICE_RANGE: ValueRange = { min: -20, max: 0 };

/** The type of a setting. Unlike an option, a setting is also written back as text. */
export interface SettingType<T> extends ValueType<T> {
  /** Writes a value so that `parse` reads it back. */
  format(value: T): string;
}

/** A member of the initial cluster. */
interface InitialMember {
  readonly id: number;
  /** Where its Raft peers reach it. */
  readonly address: HostPort;
}

/**
 * A whole number.
 *
 * @param range The allowed range.
 * @returns The type.
 */
export function integerType(range: ValueRange): SettingType<number> {
  return {
    placeholder: "N",
    allowed: `a whole number from ${range.min} to ${range.max}`,
    parse: (text) =>
      parsedInRange(/^-?\d{1,15}$/.test(text) ? Number(text) : null, range),
    format: String,
  };
}

/**
 * A size in bytes.
 *
 * @param range The allowed range, in bytes.
 * @returns The type.
 */
export function byteSizeType(range: ValueRange): SettingType<number> {
  const [min, max] = [range.min, range.max].map(formatByteSize);
  return {
    placeholder: "SIZE",
    allowed:
      `a size from ${min} to ${max} (B, kB, MB, GB, TB; a plain number counts bytes)`,
    parse: (text) => parsedInRange(parseByteSize(text), range),
    format: formatByteSize,
  };
}

/**
 * A duration.
 *
 * @param range The allowed range, in milliseconds.
 * @param unit The unit of a plain number.
 * @returns The type, with values in milliseconds.
 */
export function durationType(
  range: ValueRange,
  unit: DurationUnit,
): SettingType<number> {
  const [min, max] = [range.min, range.max].map(formatDuration);
  return {
    placeholder: "DURATION",
    allowed:
      `a duration from ${min} to ${max} (ms, s, min, h, d; a plain number counts ${unit})`,
    parse: (text) => parsedInRange(parseDurationMs(text, { unit }), range),
    format: formatDuration,
  };
}

const BOOLEANS: ReadonlyMap<string, boolean> = new Map([
  ["true", true],
  ["on", true],
  ["yes", true],
  ["1", true],
  ["false", false],
  ["off", false],
  ["no", false],
  ["0", false],
]);

/** A boolean, spelled as in PostgreSQL. */
export const BOOLEAN_TYPE: SettingType<boolean> = {
  placeholder: "BOOLEAN",
  allowed: "true or false (also on, off, yes, no, 1, 0)",
  parse: (text) => parsedValue(BOOLEANS.get(text.toLowerCase())),
  format: String,
};

/**
 * An enum.
 *
 * @param words The allowed values.
 * @param synonyms Alternative spellings.
 * @returns The type, which ignores case.
 */
export function enumSettingType<const W extends string>(
  words: readonly W[],
  synonyms: Readonly<Record<string, W>> = {},
): SettingType<W> {
  const others = new Map<string, W>(Object.entries(synonyms));
  return {
    placeholder: words.join("|"),
    allowed: words.join(", "),
    parse: (text) => {
      const wanted = text.toLowerCase();
      const word = words.find((known) => known === wanted) ??
        others.get(wanted);
      return parsedValue(word);
    },
    format: (word) => word,
  };
}

/** A name that fits into file names, slot names and log lines. */
export const NAME_TYPE: SettingType<string> = {
  placeholder: "NAME",
  allowed:
    "1 to 63 letters, digits, _ . - of ASCII, the first a letter or digit",
  parse: (text) =>
    /^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$/.test(text)
      ? parsedValue(text)
      : { ok: false },
  format: (text) => text,
};

/** The name of a role or user of another program, which may hold any printable character. */
export const USER_TYPE: SettingType<string> = {
  placeholder: "USER",
  allowed: "1 to 63 bytes without control characters",
  parse: (text) => {
    const length = new TextEncoder().encode(text).length;
    return length >= 1 && length <= 63 && !hasControlCharacter(text)
      ? parsedValue(text)
      : { ok: false };
  },
  format: (text) => text,
};

/** An absolute path. A service has no meaningful working directory for relative ones. */
export const PATH_TYPE: SettingType<string> = {
  placeholder: "PATH",
  allowed: "an absolute path",
  parse: (text) => {
    if (!text.startsWith("/") || hasControlCharacter(text)) {
      return { ok: false };
    }
    const trimmed = text.replace(/\/+$/, "");
    return parsedValue(trimmed === "" ? "/" : trimmed);
  },
  format: (text) => text,
};

/** An address. */
export const ADDRESS_TYPE: SettingType<HostPort> = {
  placeholder: "HOST:PORT",
  allowed: "host:port, with IPv6 in brackets and a port from 1 to 65535",
  parse: (text) => parsedValue(parseHostPort(text)),
  format: formatHostPort,
};

/** The initial members: `1@10.0.0.1:7400, 2@[fd00::2]:7400`, or empty. */
export const MEMBERS_TYPE: SettingType<readonly InitialMember[]> = {
  placeholder: "MEMBERS",
  allowed:
    "a list like 1@10.0.0.1:7400, 2@10.0.0.2:7400 with ids from 1 to 1000",
  parse: (text) => {
    const members: InitialMember[] = [];
    for (const item of listItems(text)) {
      const member = parseMember(item);
      if (member === null) {
        return { ok: false, reason: `${JSON.stringify(item)} is no member` };
      }
      const reason = duplicateReason(member, members);
      if (reason !== null) return { ok: false, reason };
      members.push(member);
    }
    return parsedValue(members.sort((a, b) => a.id - b.id));
  },
  format: (members) =>
    members.map(({ id, address }) => `${id}@${formatHostPort(address)}`).join(
      ", ",
    ),
};

/** Names of PostgreSQL's custom settings, in lower case. */
export const CUSTOM_SETTINGS_TYPE: SettingType<readonly string[]> = {
  placeholder: "NAMES",
  allowed: "a list like app.tenant, app.user_id",
  parse: (text) => {
    const names = listItems(text.toLowerCase());
    const areValid = names.every((name) => /^\w+(?:\.\w+)+$/.test(name));
    return parsedValue(areValid ? names : null);
  },
  format: (names) => names.join(", "),
};

/** Host names and IP addresses. */
export const HOSTS_TYPE: SettingType<readonly string[]> = {
  placeholder: "HOSTS",
  allowed: "a list like db.example.com, 10.0.0.100",
  parse: (text) => {
    const items = listItems(text);
    const hosts = items.flatMap((item) => parseHost(item) ?? []);
    return parsedValue(hosts.length === items.length ? hosts : null);
  },
  format: (hosts) => hosts.join(", "),
};

/** Peers of a running cluster. The `id@` prefix is optional. */
export const PEERS_TYPE: SettingType<readonly HostPort[]> = {
  placeholder: "PEERS",
  allowed: "a list like 10.0.0.1:7400, 10.0.0.2:7400",
  parse: (text) => {
    const peers: HostPort[] = [];
    for (const item of listItems(text)) {
      const peer = item.includes("@")
        ? parseMember(item)?.address
        : parseHostPort(item);
      if (peer === undefined || peer === null) {
        return { ok: false, reason: `${JSON.stringify(item)} is no address` };
      }
      peers.push(peer);
    }
    return parsedValue(peers);
  },
  format: (peers) => peers.map(formatHostPort).join(", "),
};

/**
 * A value that may be left empty.
 *
 * @param type The type of a value that is not empty.
 * @param empty The meaning of an empty value. The text follows "empty for".
 * @returns The type, with null for an empty value.
 */
export function optionalType<T>(
  type: SettingType<T>,
  empty: string,
): SettingType<T | null> {
  return {
    placeholder: type.placeholder,
    allowed: `${type.allowed}, or empty for ${empty}`,
    parse: (text) => text === "" ? { ok: true, value: null } : type.parse(text),
    format: (value) => value === null ? "" : type.format(value),
  };
}

/**
 * Checks for control characters, which a configuration line must not contain.
 *
 * @param text The text.
 * @returns Whether there is one other than a tab.
 */
export function hasControlCharacter(text: string): boolean {
  return /[^\P{Cc}\t]/u.test(text);
}

function listItems(text: string): string[] {
  return text.trim() === "" ? [] : text.split(",").map((item) => item.trim());
}

function parseMember(item: string): InitialMember | null {
  const at = item.indexOf("@");
  const idText = item.slice(0, Math.max(at, 0));
  const address = parseHostPort(item.slice(at + 1));
  if (address === null || !/^\d{1,4}$/.test(idText)) return null;
  const id = Number(idText);
  return id < MEMBER_ID_RANGE.min || id > MEMBER_ID_RANGE.max
    ? null
    : { id, address };
}

function duplicateReason(
  member: InitialMember,
  earlier: readonly InitialMember[],
): string | null {
  const address = formatHostPort(member.address);
  for (const other of earlier) {
    if (other.id === member.id) return `id ${member.id} is listed twice`;
    if (formatHostPort(other.address) === address) {
      return `${address} is listed twice`;
    }
  }
  return null;
}

/** An alias whose values need conversion to the setting's format. */
interface RewrittenAlias {
  readonly name: string;
  /** Converts the text, or returns it unchanged if that is not possible. */
  readonly rewrite: (text: string) => string;
}

/**
 * Another name for a setting. `key` matches in any section or none, `section.key` only in that section. Files of the
 * programs that pgraft replaces mostly have no sections.
 */
type SettingAlias = string | RewrittenAlias;

/** One row of the table of settings. */
export interface SettingDefinition<T> {
  /** The key within its section of the file. */
  readonly key: string;
  readonly type: SettingType<T>;
  /** The default as it would be written; without one the setting is required or derived. */
  readonly default?: string;
  /** The default applies only if that file exists; otherwise the value is empty. */
  readonly defaultIfThere?: boolean;
  /** The value is the path of a secret. An invalid value may be the secret itself, so errors do not show it. */
  readonly leadsToSecret?: boolean;
  /** Describes how `derive.ts` computes the value if it is unset, or empty although the type has no empty value. */
  readonly derived?: string;
  /** One line for the help, without a period. */
  readonly help: string;
  readonly aliases?: readonly SettingAlias[];
  /** Names that set only the host or only the port of an address. */
  readonly parts?: {
    readonly host?: readonly string[];
    readonly port?: readonly string[];
  };
}

/** The settings of one section, by property name. */
export type SectionTable = Readonly<Record<string, SettingDefinition<unknown>>>;

/** The values of a section. */
export type SectionValues<S extends SectionTable> = {
  readonly [K in keyof S]: S[K] extends SettingDefinition<infer T> ? T : never;
};

/**
 * Defines a setting, and infers its value type from `type`.
 *
 * @param row The row.
 * @returns The row.
 */
export function defineSetting<T>(
  row: SettingDefinition<T>,
): SettingDefinition<T> {
  return row;
}
