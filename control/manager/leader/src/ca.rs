//! The cluster's certificate authority.
//!
//! | module | content |
//! |---|---|
//! | `authority` | the root CA that signs at present, with its key or through external CAs |
//! | `certificates` | first certificates for new nodes, and their renewal |
//! | `expired` | a manager that has to sign its own next certificate |
//! | `membership` | whether a caller with a valid certificate is still a member |

pub(crate) mod authority;
pub(crate) mod certificates;
mod expired;
mod membership;
