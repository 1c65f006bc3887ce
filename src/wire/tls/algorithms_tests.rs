//! Signatures that `openssl dgst -sign` made over `message`, with keys of `openssl genrsa 1024` and of
//! `openssl ecparam -genkey -name secp521r1`.

use data_encoding::BASE64;

use super::*;

const RSA_KEY: &str = "MIGJAoGBAKQO2BGVrkjoP16RlNAZFt1p7pr9pKs7KSIrsaBGOvi0SQ0ln9dapGXwK/zw5KBcYkCM6RKBY9FsQOjdbJdm4L9/O2NL\
    /Q2PY8pOb4M6MmcPt5MIrUcrIApvzVYzsA7vCC/RTn4Q37xUXI7kxCkdzol9UIF+Vw67OXTZ1kpi7l21AgMBAAE=";
const P521_SECRET: &str = "MIHcAgEBBEIAR/Ozy3yy2xAxdlqbs9UWpWHOA72FABVycn9HEZd6+ODIdWSrcGFSQU9aLcm4ct6sgKIc46VY3pUsct88tegNT/Kg\
    BwYFK4EEACOhgYkDgYYABAG3htUDB5J1bWQlefiapDasb/UMwd5iuLBXc6dexZo+qqxdIr1Htf/jKS3jNznFHa22CSxayx3DQ7jC\
    C9u1O8WRlwFTf8eQjn64MfP8663eZu3q4Ic4mRC6n4PDVhwMnG+F0sGY4CKvxKzR6y92F/Cp7U7GlI3MArBbKT+AAAu6dXxOPg==";
const P521_KEY: &str = "BAG3htUDB5J1bWQlefiapDasb/UMwd5iuLBXc6dexZo+qqxdIr1Htf/jKS3jNznFHa22CSxayx3DQ7jCC9u1O8WRlwFTf8eQjn64\
    MfP8663eZu3q4Ic4mRC6n4PDVhwMnG+F0sGY4CKvxKzR6y92F/Cp7U7GlI3MArBbKT+AAAu6dXxOPg==";
const PKCS1_256: &str = "B3E305/TghobB2eSvl0c8Kha9+XYFPGTKk6tD/9DrwmBP5YD5Kq2ceT3HRR4aLBYlMamjw0bJUR/tu9vCpIYyreZI6XsimwaJUNA\
    h4xTJFtSuGfyTbyYiirqlB2vn46wmfgIPWb4hFQkF1W856j8GJsHniDqcAMA6dE8VfAbR9M=";
const PKCS1_384: &str = "LTeAcC8PxHVHiDzbCDCtkqGGXRcKdYehVA5FXotyPn9Ki4PGS0/lFeWVvaME6Wwv+qc+wV4z8dz+kWLf1yowS+GJVrqdZ2oQ/kh5\
    Ij3QFARjQdH1E7OGYCrmcoGw2GR+/oHMAr5xaxUcX3KI22esLW7XcxlhM5M5FPGxrRep7OI=";
const PKCS1_512: &str = "UnapRTcOm3NIqIRgViH3aq4TukzZzY73bTEmOircS/AKjW2xCcLF7ILefFzj8BiA42lbz6whcPg2N3S6xDw5hWAZ877cTr583F3B\
    3rTcULYW0EDAlp7dzJwuOAbZrGQ2YUvs+Lhdtqbv7DvM++i+MvI2g1Y5goPLBUaM2C1QAR0=";
const PSS_256: &str = "fvXxS5KiVp6Y5e5ZpdzQRDABC5lVxI6VqnDdVck/7cgZYKXt0YqG7RpOiBUzl9/n3sx2fCC/cQThoq+htn3+4rJDfxSjaKdKYM4S\
    l8lG++vV4nt2tDtO6ViHY1Jv92DJ1oOiwowgliYzxGg3L6DNB2G/yJrm5DjcTU+qBWkO72Y=";
const PSS_384: &str = "iBLcCe/+fAtOxjLMhix+iyaF1NxbDvuHI56ER5yI+xt1WYkVNJZsXq6fGAHwvsAZlc676NFqlsSSjNH4D05M2jlVM92lSG+mvOQP\
    eBL1GBhQDiik3EigHRE1LelxLLxE43SrzgflNjBJTZEu3uXxSAh09SofjRG1GIpcOjp4BJM=";
const PSS_SHORT_SALT: &str = "ng15MWiP6YTnrg7OsXdeCgcw4kDmQFMyHPwhe6whqwi2dGuL6yOrQv77breDU7rk+PnthrjeUFkJZqIEZsi7gWzRaT816UnI69mx\
    ZzYI9kN3CfOMOBUVaO4I+pQCRveq8EjyYcYI3QlrFQ/3t8ciMj3bh0gd9jTgYgIFOHivKHE=";
const P521_256: &str = "MIGIAkIBQq7mpR7pj/CDZFee7Pjy5/k6YxmBoig0iUDhTwGRHaOCSEJZUK+jOVYVuvLZF3lRjRjfaGeWSrGPebbK6xHuoQsCQgCH\
    C9fvO3bK2ExKgNg/ih8Eo2VbCgYrTmOmUnb+sRnVpwZngbaPAn8E1It7tnGBLNMIk86BXzXx/r08x+kt3udBcQ==";
const P521_384: &str = "MIGIAkIB7mAEh18nPC1bF1V7RdEw6FodFbxsN2jGxah8QA5DlZSn/3Yz2L2lzlkq/JWD9eJxwuSuwvLl4Ibi9sU11NRXuFkCQgEs\
    lB+sANkmpXm9XNB7xV7Jg80vPY6ksz/N7yERxwpEQXfZdtyvxlyRn4nI6tzoUm0VRDPnilOGkmbpY08a0TCwjQ==";
const P521_512: &str = "MIGGAkF8KU098EWnGKdOgqdZn8wJVrvL2AaresdCkpfQucqsTwe/Ka/F661WJMCqkm2+zO2vp9qv+qRyvGDg9Y2wP0Z1eAJBORES\
    vFE/tXYax6C7+XDdRJ32JDo8vfXqDk+ZbNX4iLteBR6Vllg9Ej85254Olb681dTfC+yCQx0vKHEseGARAoM=";

/// The outcome of checking a signature with the algorithm that a certificate names.
fn verify(signature_id: AlgorithmIdentifier, key: &str, message: &[u8], signature: &[u8]) -> bool {
    let algorithms = provider().signature_verification_algorithms.all;
    let is_rsa = key == RSA_KEY;
    let key_id = if is_rsa { alg_id::RSA_ENCRYPTION } else { alg_id::ECDSA_P521 };
    let fits = |one: &&Algorithm| one.signature_alg_id() == signature_id && one.public_key_alg_id() == key_id;
    let algorithm = algorithms.iter().find(fits).expect("there is such an algorithm");
    algorithm.verify_signature(&BASE64.decode(key.as_bytes()).unwrap(), message, signature).is_ok()
}

#[test]
fn signatures_of_openssl() {
    for (id, key, signature) in [
        (alg_id::RSA_PKCS1_SHA256, RSA_KEY, PKCS1_256),
        (alg_id::RSA_PKCS1_SHA384, RSA_KEY, PKCS1_384),
        (alg_id::RSA_PKCS1_SHA512, RSA_KEY, PKCS1_512),
        (alg_id::RSA_PSS_SHA256, RSA_KEY, PSS_256),
        (alg_id::RSA_PSS_SHA384, RSA_KEY, PSS_384),
        (alg_id::ECDSA_SHA256, P521_KEY, P521_256),
        (alg_id::ECDSA_SHA384, P521_KEY, P521_384),
        (alg_id::ECDSA_SHA512, P521_KEY, P521_512),
    ] {
        let signature = BASE64.decode(signature.as_bytes()).unwrap();
        assert!(verify(id, key, b"message", &signature), "{id:?}");
        assert!(!verify(id, key, b"massage", &signature), "{id:?}");
        for at in 0..signature.len() {
            let mut damaged = signature.clone();
            damaged[at] ^= 1;
            assert!(!verify(id, key, b"message", &damaged), "{id:?} {at}");
            assert!(!verify(id, key, b"message", &signature[..at]), "{id:?} {at}");
        }
        let longer = [&signature[..], &[0]].concat();
        assert!(
            !verify(id, key, b"message", &longer) && !verify(id, key, b"message", &[&[0], &signature[..]].concat())
        );
    }
    let other = |id, signature: &str| verify(id, RSA_KEY, b"message", &BASE64.decode(signature.as_bytes()).unwrap());
    assert!(!other(alg_id::RSA_PSS_SHA256, PSS_SHORT_SALT), "the salt is as long as the hash");
    assert!(!other(alg_id::RSA_PSS_SHA256, PKCS1_256) && !other(alg_id::RSA_PKCS1_SHA256, PSS_256));
    assert!(!other(alg_id::RSA_PKCS1_SHA384, PKCS1_256) && !other(alg_id::RSA_PSS_SHA512, PSS_384));
    // The numbers that open to themselves.
    for number in [0, 1] {
        let mut signature = [0; 128];
        signature[127] = number;
        assert!(!verify(alg_id::RSA_PKCS1_SHA256, RSA_KEY, b"message", &signature));
        assert!(!verify(alg_id::RSA_PSS_SHA256, RSA_KEY, b"message", &signature));
    }
}

/// A key signs what its public part checks.
#[test]
fn own_keys_on_p521() {
    let key = PrivateKeyDer::Sec1(BASE64.decode(P521_SECRET.as_bytes()).unwrap().into());
    let key = provider().key_provider.load_private_key(key).unwrap();
    assert!(key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).is_none());
    let signature = key.choose_scheme(&[SignatureScheme::ECDSA_NISTP521_SHA512]).unwrap().sign(b"message").unwrap();
    assert!(verify(alg_id::ECDSA_SHA512, P521_KEY, b"message", &signature));
    assert!(key.public_key().unwrap().ends_with(&BASE64.decode(P521_KEY.as_bytes()).unwrap()));
}
