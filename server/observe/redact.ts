/** The replacement for a secret. */
export const REDACTED = "[redacted]";

/** Substrings that mark a field name as secret, without word separators. */
const SECRET_NAMES: readonly string[] = [
  "secret",
  "token",
  "password",
  "passwd",
  "passphrase",
  "pwd",
  "credential",
  "authorization",
  "cookie",
  "privatekey",
  "apikey",
  "hmac",
  "verifier",
];

/** `postgres://user:SECRET@host`. */
const IN_ADDRESS = /([a-z][a-z0-9+.-]{0,30}:\/\/[^\s:/@]{0,200}:)[^\s@/]+@/gi;

/** `password=SECRET`, `"token":"SECRET"`, as in connection strings and bodies. */
const IN_PAIR =
  /((?:secret|token|password|passwd|passphrase|apikey)(?:\s*=\s*|\\*["']\s*:\s*\\*))('(?:[^'\\]|\\.)*'?|"(?:[^"\\]|\\.)*"?|[^\s,;&"'}]+)/gi;

/** `Bearer SECRET`, `Basic SECRET`. A word under 16 characters is taken for prose. */
const IN_HEADER = /\b(Bearer|Basic)\s+[A-Za-z0-9._~+/=-]{16,}/gi;

/**
 * Checks whether a field name suggests a secret.
 *
 * @param name A field's name, such as `token`, `api_token` or `userPassword`.
 * @returns Whether its value must not be shown.
 */
export function isSecretName(name: string): boolean {
  const letters = name.toLowerCase().replace(/[^a-z0-9]/g, "");
  return SECRET_NAMES.some((part) => letters.includes(part));
}

/**
 * Redacts secrets in well-known patterns. This is a last defense: callers must still not log secrets.
 *
 * @param text Any text.
 * @returns The redacted text.
 */
export function redactText(text: string): string {
  return text.replace(IN_ADDRESS, `$1${REDACTED}@`)
    .replace(IN_PAIR, `$1${REDACTED}`)
    .replace(IN_HEADER, `$1 ${REDACTED}`);
}
