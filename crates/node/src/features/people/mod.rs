//! People: signing in through an OpenID provider.

pub mod openid;
