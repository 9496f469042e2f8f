//! Makes certificates that are near the end of a long life.

/// A shell script that writes `NAME.key` and the self-signed `NAME.crt`, which is valid from 2020 until `days` from now.
pub fn issue(name: &str, days: u32) -> String {
    format!(
        r#"ca=$(mktemp -d ca.XXXXXX) && touch $ca/index &&
        printf '%s\n' '[ca]' default_ca=own '[own]' database=$ca/index serial=$ca/serial new_certs_dir=$ca default_md=sha256 \
            policy=any x509_extensions=issuer '[any]' commonName=supplied '[issuer]' basicConstraints=CA:true >$ca/conf &&
        openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=db -keyout {name}.key -out $ca/csr &&
        openssl ca -batch -notext -selfsign -rand_serial -config $ca/conf -keyfile {name}.key -startdate 200101000000Z \
            -days {days} -in $ca/csr -out {name}.crt && rm -r $ca"#
    )
}
