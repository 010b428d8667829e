/**
 * The building blocks of the table of settings: {@linkcode SettingDefinition}, and the value types that parse, format
 * and describe a setting's text.
 *
 * @module
 */
import { isIP } from "node:net";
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
  splitCommaList,
  type ValueRange,
  type ValueType,
} from "../../../../base/mod.ts";

/** The valid member IDs. */
export const MEMBER_ID_RANGE: ValueRange = { min: 1, max: 1000 };

/** The allowed nice values. */
export const NICE_RANGE: ValueRange = { min: -20, max: 0 };

/** The type of a setting. Unlike a command-line option, a setting is also written back as text. */
export interface SettingType<T> extends ValueType<T> {
  /** Writes a value so that `parse` reads it back. */
  format(value: T): string;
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

/** One entry of the table of settings. The flag, the variable and the help are generated from it. */
export interface SettingDefinition<T> {
  /** The key within its section of the file. */
  readonly key: string;
  readonly type: SettingType<T>;
  /** The default as it would be written; without one the setting is required or derived. */
  readonly default?: string;
  /** The default applies only if that file exists; otherwise the value is empty. */
  readonly defaultIfExists?: boolean;
  /** The value is the path of a secret. An invalid value may be the secret itself, so errors do not show it. */
  readonly isSecretPath?: boolean;
  /** Describes how `derived_defaults.ts` computes the default from other settings. */
  readonly derived?: string;
  /** Whether `ctl config set` can set it for all nodes. It can then change at run time, so do not cache it. */
  readonly isShared?: boolean;
  /** The feature level that introduced this shared setting. Defaults to 1. */
  readonly level?: number;
  /** One line for the help, without a period. */
  readonly help: string;
  readonly aliases?: readonly SettingAlias[];
  /** Names that set only the host or only the port of an address. */
  readonly parts?: { readonly host?: readonly string[]; readonly port?: readonly string[] };
}

/** Defines a setting, and infers its value type from `type`. */
export function defineSetting<T>(definition: SettingDefinition<T>): SettingDefinition<T> {
  return definition;
}

/** A member of the initial cluster. */
interface InitialMember {
  readonly id: number;
  /** Where its Raft peers reach it. */
  readonly address: HostPort;
}

/** A whole number. */
export function integerType(range: ValueRange): SettingType<number> {
  return {
    placeholder: "N",
    allowed: `an integer from ${range.min} to ${range.max}`,
    parse: (text) => parsedInRange(/^-?\d{1,15}$/.test(text) ? Number(text) : null, range),
    format: String,
  };
}

/** A size such as `16MB`, parsed to bytes. */
export function byteSizeType(range: ValueRange): SettingType<number> {
  const [min, max] = [range.min, range.max].map(formatByteSize);
  return {
    placeholder: "SIZE",
    allowed: `a size from ${min} to ${max} (B, kB, MB, GB, TB; default unit: bytes)`,
    parse: (text) => parsedInRange(parseByteSize(text), range),
    format: formatByteSize,
  };
}

/** A duration such as `10s`, parsed to milliseconds. `unit` applies to a number without one. */
export function durationType(range: ValueRange, unit: DurationUnit): SettingType<number> {
  const [min, max] = [range.min, range.max].map(formatDuration);
  return {
    placeholder: "DURATION",
    allowed: `a duration from ${min} to ${max} (ms, s, min, h, d; default unit: ${unit})`,
    parse: (text) => parsedInRange(parseDurationMs(text, { unit }), range),
    format: formatDuration,
  };
}

/** A boolean, spelled as in PostgreSQL. */
export const BOOLEAN_TYPE: SettingType<boolean> = {
  placeholder: "BOOLEAN",
  allowed: "true or false (also on, off, yes, no, 1, 0)",
  parse: (text) => {
    if (/^(?:true|on|yes|1)$/i.test(text)) return parsedValue(true);
    if (/^(?:false|off|no|0)$/i.test(text)) return parsedValue(false);
    return parsedValue<boolean>(null);
  },
  format: String,
};

/** One of a fixed list of words, in any case. `synonyms` are accepted too, but not advertised. */
export function enumSettingType<const W extends string>(
  words: readonly W[],
  synonyms: Readonly<Record<string, W>> = {},
): SettingType<W> {
  const wordBySynonym = new Map<string, W>(Object.entries(synonyms));
  return {
    placeholder: words.join("|"),
    allowed: words.join(", "),
    parse: (text) => {
      const lowerCase = text.toLowerCase();
      const word = words.find((known) => known.toLowerCase() === lowerCase) ?? wordBySynonym.get(lowerCase);
      return parsedValue(word);
    },
    format: (word) => word,
  };
}

/** A non-empty string. `normalize` returns its canonical form, or null if it is invalid. */
function textSettingType(
  placeholder: string,
  allowed: string,
  normalize: (text: string) => string | null,
): SettingType<string> {
  return { placeholder, allowed, parse: (text) => parsedValue(normalize(text) || null), format: String };
}

/** One label of a DNS name. TLS libraries reject a whole certificate that has a malformed name. */
const DNS_LABEL = /^(?!-)[\w-]{1,63}(?<!-)$/;

function parseCertifiableHost(text: string): string | null {
  const host = parseHost(text);
  if (host === null || isIP(host) !== 0) return host;
  const isValid = host.split(".").every((label) => DNS_LABEL.test(label)) && !/\.\d+$/.test(host);
  return isValid ? host : null;
}

/** One host, without a port. */
export const HOST_TYPE: SettingType<string> = textSettingType(
  "HOST",
  "an IP address or host name, without a port",
  parseCertifiableHost,
);

/** A name that fits into file names, slot names and log lines. */
export const NAME_TYPE: SettingType<string> = textSettingType(
  "NAME",
  "1 to 63 ASCII letters, digits or _ . -, starting with a letter or digit",
  (text) => /^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$/.test(text) ? text : null,
);

/** The name of a role or user of another program, which may hold any printable character. */
export const USER_TYPE: SettingType<string> = textSettingType(
  "USER",
  "1 to 63 bytes without control characters",
  (text) => new TextEncoder().encode(text).length <= 63 && !hasControlCharacter(text) ? text : null,
);

/** The public URL of the web UI, without credentials, query or fragment. */
export const WEB_UI_URL_TYPE: SettingType<string> = textSettingType(
  "URL",
  "a URL such as https://db.example.com/pgraft/",
  (text) => /^https?:\/\/[^\s#?@]+$/.test(text) ? URL.parse(text)?.href ?? null : null,
);

/** An absolute path. A service has no meaningful working directory for relative ones. */
export const PATH_TYPE: SettingType<string> = textSettingType(
  "PATH",
  "an absolute path",
  (text) => {
    if (!text.startsWith("/") || hasControlCharacter(text)) return null;
    return text.replace(/\/+$/, "") || "/";
  },
);

export const ADDRESS_TYPE: SettingType<HostPort> = {
  placeholder: "HOST:PORT",
  allowed: "host:port, with IPv6 in brackets and a port from 1 to 65535",
  parse: (text) => parsedValue(parseHostPort(text)),
  format: formatHostPort,
};

interface ListSpec<T> {
  readonly placeholder: string;
  /** A valid list, for the help and for errors. */
  readonly example: string;
  /** Parses one item. Any falsy result means that it is invalid. */
  readonly parseItem: (item: string) => T | null | undefined;
  readonly formatItem: (item: T) => string;
  /** What an item is called. If this is set, the error quotes the invalid item. */
  readonly noun?: string;
}

/** A comma-separated list, which may be empty. */
function listType<T>({ placeholder, example, parseItem, formatItem, noun }: ListSpec<T>): SettingType<readonly T[]> {
  return {
    placeholder,
    allowed: `a list like ${example}`,
    parse: (text) => {
      const items: T[] = [];
      if (text.trim() === "") return parsedValue(items);

      for (const written of splitCommaList(text)) {
        const item = parseItem(written);
        if (!item) {
          return noun ? { ok: false, reason: `${JSON.stringify(written)} is not a valid ${noun}` } : { ok: false };
        }
        items.push(item);
      }
      return parsedValue(items);
    },
    format: (items) => items.map(formatItem).join(", "),
  };
}

const MEMBER_LIST = listType<InitialMember>({
  placeholder: "MEMBERS",
  example: "1@10.0.0.1:7400, 2@10.0.0.2:7400 with IDs from 1 to 1000",
  parseItem: parseMember,
  formatItem: ({ id, address }) => `${id}@${formatHostPort(address)}`,
  noun: "member",
});

/** The initial members: `1@10.0.0.1:7400, 2@[fd00::2]:7400`, or empty. */
export const MEMBERS_TYPE: SettingType<readonly InitialMember[]> = {
  ...MEMBER_LIST,
  parse: (text) => {
    const parsed = MEMBER_LIST.parse(text);
    if (!parsed.ok) return parsed;

    const identifiers = parsed.value.flatMap(({ id, address }) => [`id ${id}`, formatHostPort(address)]);
    const duplicate = identifiers.find((identifier, index) => identifiers.indexOf(identifier) < index);
    if (duplicate) return { ok: false, reason: `${duplicate} is listed twice` };
    return parsedValue(parsed.value.toSorted((a, b) => a.id - b.id));
  },
};

/** Names of PostgreSQL's custom settings, in lower case. */
export const CUSTOM_SETTINGS_TYPE: SettingType<readonly string[]> = listType<string>({
  placeholder: "NAMES",
  example: "app.tenant, app.user_id",
  parseItem: (item) => /^\w+(?:\.\w+)+$/.exec(item.toLowerCase())?.[0],
  formatItem: String,
});

/**
 * pgraft's own variables may hold secrets, those of libpq and the server would override its connection settings, and
 * `LC_ALL` would translate the output that it parses.
 */
const RESERVED_VARIABLE = /^(PGRAFT_.*|PG[A-Z]+|PGCONNECT_TIMEOUT|LC_ALL)$/;

/** Names of environment variables that may be passed to PostgreSQL. */
export const VARIABLES_TYPE: SettingType<readonly string[]> = listType<string>({
  placeholder: "NAMES",
  example: "ORACLE_HOME, TNS_ADMIN (not LC_ALL, or a variable of pgraft or libpq)",
  parseItem: (item) => /^[a-z_]\w*$/i.test(item) && !RESERVED_VARIABLE.test(item) ? item : undefined,
  formatItem: String,
});

/** Host names and IP addresses. */
export const HOSTS_TYPE: SettingType<readonly string[]> = listType<string>({
  placeholder: "HOSTS",
  example: "db.example.com, 10.0.0.100",
  parseItem: parseHost,
  formatItem: String,
});

/** Peers of a running cluster. The `id@` prefix is optional. */
export const PEERS_TYPE: SettingType<readonly HostPort[]> = listType<HostPort>({
  placeholder: "PEERS",
  example: "10.0.0.1:7400, 10.0.0.2:7400",
  parseItem: (item) => item.includes("@") ? parseMember(item)?.address : parseHostPort(item),
  formatItem: formatHostPort,
  noun: "address",
});

/** A value that may be left empty, which parses to null. `empty` tells the user what that means, such as "no TLS". */
export function optionalType<T>(type: SettingType<T>, empty: string): SettingType<T | null> {
  return {
    placeholder: type.placeholder,
    allowed: `${type.allowed}, or empty for ${empty}`,
    parse: (text) => text === "" ? { ok: true, value: null } : type.parse(text),
    format: (value) => value === null ? "" : type.format(value),
  };
}

/** Checks for control characters other than tab, which a configuration line must not contain. */
export function hasControlCharacter(text: string): boolean {
  return /[^\P{Cc}\t]/u.test(text);
}

/** Parses `id@host:port`; null if it is invalid. */
function parseMember(item: string): InitialMember | null {
  const [, digits, hostPort = ""] = /^(\d{1,4})@(.*)$/.exec(item) ?? [];
  const id = parsedInRange(Number(digits), MEMBER_ID_RANGE);
  const address = parseHostPort(hostPort);
  return id.ok && address ? { id: id.value, address } : null;
}
