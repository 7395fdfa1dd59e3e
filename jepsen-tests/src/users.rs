//! A cluster that asks for users, for tests of what its clients do: they may do that, and nothing else.

use anyhow::Result;
use ledgermq_client::Credentials;

use crate::bed::Bed;

/// That of `clients/remoting/java/conf/tools.yml`, too.
pub fn administrator() -> Credentials {
    credentials("root", "the-root-of-all")
}

/// Of the programs in other languages.
pub fn application() -> Credentials {
    credentials("shop", "secret+of/the=shop")
}

fn credentials(access_key: &str, secret_key: &str) -> Credentials {
    Credentials { access_key: access_key.to_owned(), secret_key: secret_key.to_owned() }
}

/// As the programs of this package and the command line take them.
pub fn environment(of: &Credentials) -> [(&'static str, String); 2] {
    [("LEDGERMQ_ACCESS_KEY", of.access_key.clone()), ("LEDGERMQ_SECRET_KEY", of.secret_key.clone())]
}

/// Makes the user of the programs, with what it may do: resources and actions.
pub fn make_application(bed: &Bed, rules: &[(&str, &str)]) -> Result<()> {
    let Credentials { access_key: name, secret_key } = application();
    let password = bed.cluster.dir().join("password");
    std::fs::write(&password, secret_key)?;
    bed.admin(&["user", "create", &name, "--password-file", &password.display().to_string()])?;
    for (resources, actions) in rules {
        bed.admin(&["acl", "create", &name, "--resources", resources, "--actions", actions])?;
    }
    Ok(())
}
