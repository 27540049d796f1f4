// The errors of refused logins. Those that PostgreSQL has keep its wording and SQLSTATE (src/backend/libpq/auth.c),
// because drivers and people know them.

import { RouterFailure } from '@understudy/router';

/** A refusal whose cause only the log may show, because the client has proved nothing. */
export class LoginFailure extends RouterFailure {
  /** Null for a routine refusal, which is not logged. */
  readonly logDetail: string | null;

  constructor(code: string, message: string, logDetail: string | null) {
    super({ severity: 'FATAL', code, message });
    this.logDetail = logDetail;
  }
}

export const accessDeniedError = (message: string, hint?: string): RouterFailure =>
  new RouterFailure({ severity: 'FATAL', code: '28000', message, ...(hint === undefined ? {} : { hint }) });

export const authenticationFailedError = (
  method: 'LDAP' | 'OAuth bearer' | 'certificate',
  user: string,
  logDetail: string | null,
): LoginFailure => new LoginFailure('28000', `${method} authentication failed for user "${user}"`, logDetail);

export const providerUnavailableError = (provider: 'LDAP server' | 'OAuth issuer', logDetail: string): LoginFailure =>
  new LoginFailure(
    '57P03',
    `the login cannot be checked at the moment: the router cannot use the ${provider}`,
    logDetail,
  );
