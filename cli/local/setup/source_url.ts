/**
 * Parses the URL of the server that `pgraft adopt --from` replicates.
 *
 * @module
 */
import type { SettingTexts } from "../../../server/platform/config/setting_texts.ts";
import { usageFailure } from "../../framework/failure.ts";

const UNSUPPORTED_OPTIONS = ["host", "hostaddr", "port", "service", "passfile", "sslpassword", "options"];

/**
 * Splits a URL into libpq's keywords and its password. Errors never quote the URL, which may contain the password.
 */
export function parseSourceUrl(text: string): { connection: SettingTexts; password: string | null } {
  const url = URL.parse(text);
  if (!url || !/^postgres(?:ql)?:$/.test(url.protocol) || url.hostname === "" || url.hostname.includes(",")) {
    throw usageFailure("--from requires the URL of a single server, such as postgresql://postgres@10.0.0.9:5432");
  }

  const { password = decodeURIComponent(url.password), ...options } = Object.fromEntries(url.searchParams);
  const refused = Object.keys(options).find((name) => UNSUPPORTED_OPTIONS.includes(name));
  if (refused) throw usageFailure(`The URL parameter ${refused} is not supported in --from. Remove it`);

  const connection = {
    host: url.hostname.replace(/^\[(.*)\]$/, "$1"),
    port: url.port || "5432",
    user: decodeURIComponent(url.username) || "postgres",
    ...options,
  };
  return { connection, password: password || null };
}
