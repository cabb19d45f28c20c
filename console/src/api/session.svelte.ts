/** The user's session: password and OIDC sign-in, permissions and sign-out. */
import { isTenantUser } from '../model/scope';
import type { OidcRedirect, Session } from './generated';
import { ApiError, credentials, get, send } from './http';

const RETRY_MS = 2_000;

/** Session storage key of the OIDC state during the redirect. */
const OIDC_STATE_KEY = 'dujiang.sign-in';

class SessionStore {
  /** `undefined` while loading, `null` if signed out. */
  current = $state.raw<Session | null | undefined>(undefined);
  /** True while the initial request is failing. */
  unreachable = $state(false);

  constructor() {
    credentials.onUnauthorized = () => void this.refresh();
  }

  get user(): string {
    return this.current?.user ?? '';
  }

  /** Whether the user has only roles within tenants, and so cannot read the platform's resources. */
  get isTenantUser(): boolean {
    return isTenantUser(this.current?.roles ?? []);
  }

  /** Whether to offer an action. The server enforces the permission. */
  can(action: string): boolean {
    return this.current?.allowed_actions.includes(action) ?? false;
  }

  async refresh(): Promise<void> {
    try {
      this.update(await get<Session>('/v1/session'));
    } catch (error) {
      if (error instanceof ApiError && error.problem.status === 401) {
        this.update(null);
      } else if (this.current === undefined) {
        // An unreachable server does not mean that the session has ended.
        this.unreachable = true;
        setTimeout(() => void this.refresh(), RETRY_MS);
      }
    }
  }

  async signIn(user: string, password: string, code: string): Promise<void> {
    this.update(await send<Session>('POST', '/v1/session', { user, password, code }));
  }

  /** Redirects to the identity provider of the platform, or of `tenant`. */
  startOidc(redirect: OidcRedirect, tenant?: string): void {
    sessionStorage.setItem(OIDC_STATE_KEY, JSON.stringify({ ...redirect, tenant }));
    location.assign(redirect.url);
  }

  /**
   * Handles the OIDC callback that has arrived at `path`. Rejects a `state` that this browser did not send, and the callback
   * of another provider than the one at which the sign-in began, because the server would hand the code to the wrong provider.
   */
  async completeOidc(path: string, callback: URLSearchParams): Promise<void> {
    const pending = JSON.parse(sessionStorage.getItem(OIDC_STATE_KEY) ?? '{}') as Partial<OidcRedirect> & { tenant?: string };
    sessionStorage.removeItem(OIDC_STATE_KEY);
    const expectedPath = pending.tenant ? `/signed-in/${pending.tenant}` : '/signed-in';
    if (!pending.state || callback.get('state') !== pending.state || path !== expectedPath) {
      throw new ApiError({ code: 'console.oidc_state_mismatch', title: '', status: 0 });
    }
    const code = callback.get('code');
    if (!code) {
      const detail = callback.get('error_description') ?? callback.get('error') ?? '';
      throw new ApiError({ code: 'session.not_admitted', title: '', detail, status: 0 });
    }
    const { verifier, nonce, tenant } = pending;
    this.update(await send<Session>('POST', '/v1/session/oidc', { code, verifier, nonce, tenant }));
  }

  async changePassword(old: string, password: string, code: string): Promise<void> {
    this.update(await send<Session>('POST', '/v1/session/password', { old, new: password, code }));
  }

  async signOut(): Promise<void> {
    await send('DELETE', '/v1/session');
    this.update(null);
  }

  private update(session: Session | null) {
    credentials.csrf = session?.csrf ?? '';
    this.unreachable = false;
    this.current = session;
  }
}

export const session = new SessionStore();
