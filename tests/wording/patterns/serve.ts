/** Startup errors, log lines and API errors of `pgraft serve`. */
export const SERVE = {
  apiReady: /code=api_listening/,
  requestHadNoEffect: /nothing was changed/,
  rootRefused: /cannot run as \\?"root\\?".*Set os_user/,
};
