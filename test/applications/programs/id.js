// The OpenID provider. Its sign-in form accepts every name.
import Provider from 'oidc-provider'

const provider = new Provider('https://id.example', {
  clients: [
    { client_id: 'shop', client_secret: 'shop', redirect_uris: ['https://shop.example/oauth2/callback'] },
    { client_id: 'robot', client_secret: 'robot', grant_types: ['client_credentials'], response_types: [] },
  ],
  claims: { email: ['email', 'email_verified'] },
  conformIdTokenClaims: false,
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: `${sub}@shop.example`, email_verified: true }) }),
  ttl: { ClientCredentials: 3600 },
  features: {
    clientCredentials: { enabled: true },
    resourceIndicators: { getResourceServerInfo: () => ({ scope: '', audience: 'api', accessTokenFormat: 'jwt' }) },
  },
})
provider.proxy = true
provider.listen(3000)
