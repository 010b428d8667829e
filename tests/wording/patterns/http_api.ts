/** Errors of the HTTP API and its listeners. */
export const HTTP_API = {
  mutuallyExclusive: /are mutually exclusive/,
};
